//! The receivers of `[[notify]]`, as the monitor, the audit log and management use them.

use futures_util::future::BoxFuture;
use sbc_health::log::LoggedAlarm;
use sbc_proto::admin::v1 as pb;

pub trait Notifications: Send + Sync {
    /// Takes the result of a comparison of the alarms: those that have begun or ended, and all that
    /// are open now. It must not wait, because the alarms are locked meanwhile.
    fn alarms_compared(&self, changes: &[LoggedAlarm], open: &[LoggedAlarm]);

    /// Takes a new entry of the audit log. It must not wait.
    fn audited(&self, entry: &pb::AuditEntry);

    /// Sends a test message to the receiver with this name, or to all if the name is empty.
    fn test(&self, receiver: &str) -> BoxFuture<'static, Vec<pb::NotificationTest>>;
}
