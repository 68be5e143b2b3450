//! A gateway on a node alone, and the rows of receipts. The simulation has several gateways under faults.

mod alone;
mod gateway;
mod owners;
mod receipts;
mod smscs;

use std::time::Instant;

use sbc_config::interconnect::{Receipts, SmscConfig};
use sbc_contract::WallClock;

const MOBILE: &str = "+4915100001";

fn config() -> SmscConfig {
    SmscConfig {
        peer: "127.128.0.1:5060".parse().unwrap(),
        receipts: Receipts::All,
        ..SmscConfig::new("sms", ("smsc".to_owned(), 2775))
    }
}

fn start() -> WallClock {
    WallClock { at: Instant::now(), unix_ms: 9_000, offset_ms: Some(-70) }
}
