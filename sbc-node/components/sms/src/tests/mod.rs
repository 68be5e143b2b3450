//! A gateway on a node alone, and the rows of receipts. The simulation has several gateways under faults.

mod alone;
mod centres;
mod gateway;
mod owners;
mod receipts;

use std::time::Instant;

use sbc_config::interconnect::{CentreConfig, Receipts};
use sbc_contract::WallClock;

const MOBILE: &str = "+4915100001";

fn config() -> CentreConfig {
    CentreConfig {
        peer: "127.128.0.1:5060".parse().unwrap(),
        receipts: Receipts::All,
        ..CentreConfig::new("sms", ("smsc".to_owned(), 2775))
    }
}

fn start() -> WallClock {
    WallClock { at: Instant::now(), unix_ms: 9_000, offset_ms: Some(-70) }
}
