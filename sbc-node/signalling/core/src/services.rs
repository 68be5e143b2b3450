//! The services of a call. `sbc_b2bua::service` describes their interface.

use sbc_b2bua::service::CallService;

/// The services of a new shard. After each event of a call they run, and report, in this order.
pub(crate) fn all() -> Vec<Box<dyn CallService>> {
    vec![
        Box::<sbc_lines_call::SharedLines>::default(),
        Box::<sbc_queues_call::Queues>::default(),
        Box::<sbc_prepaid_call::Prepaid>::default(),
        Box::new(sbc_bots_call::Bots),
        Box::<sbc_duration_warning_call::DurationWarning>::default(),
        #[cfg(feature = "full")]
        Box::<sbc_supervision_call::ThirdParties>::default(),
        #[cfg(feature = "full")]
        Box::new(sbc_chat_call::ChatRooms),
        #[cfg(feature = "full")]
        Box::<sbc_cpl_call::Cpl>::default(),
    ]
}
