//! The macro that declares the keys of a trunk; `raw_trunk.rs` has the table.

use std::sync::Arc;
use std::time::Duration;

use toml::Spanned;

use super::value::Span;

/// Declares the raw form of a trunk, with one line for each key:
///
/// ```text
/// /// The description for the manual and the schema. Default: `false`.
/// [NoMedia] sdp_bandwidth: bool => states_bandwidth,
/// ```
///
/// - `[NoMedia]` is an [`InProxy`]: a trunk of the proxy obeys the key, or refuses it for this reason.
/// - `sdp_bandwidth: bool` is the key `sdp-bandwidth` with its type. A key that is not in the file
///   has the default of its type. Only the first key, the name, is required.
/// - `=> states_bandwidth` makes it a plain key, which is copied into that field of `TrunkConfig`
///   as [`CopyInto`] says. A key that needs a check has no `=>`, and `trunk.rs` converts it.
macro_rules! trunk_keys {
    (
        $(#[$about:meta])* struct $trunk:ident;
        $(#[$name_doc:meta])* $name:ident: $name_type:ty,
        $($(#[$doc:meta])* [$in_proxy:ident] $key:ident: $type:ty $(=> $($field:ident).+)?,)*
    ) => {
        $(#[$about])*
        #[derive(Debug, Deserialize)]
        #[serde(deny_unknown_fields, rename_all = "kebab-case")]
        pub(super) struct $trunk {
            $(#[$name_doc])* pub(super) $name: $name_type,
            $($(#[$doc])* #[serde(default)] pub(super) $key: $type,)*
        }

        impl $trunk {
            /// Copies the plain keys into their fields.
            pub(super) fn copy_plain_keys(&self, config: &mut sbc_contract::routing::TrunkConfig) {
                use $crate::trunk_keys::CopyInto;
                $($(CopyInto::copy_into(&self.$key, &mut config.$($field).+);)?)*
            }

            /// A proxy's handling of a key, named as in the file. `None` if trunks have no such key.
            pub(super) fn in_proxy(key: &str) -> Option<$crate::trunk_keys::InProxy> {
                use $crate::trunk_keys::InProxy;
                match key.replace('-', "_").as_str() {
                    stringify!($name) => Some(InProxy::Obeyed),
                    $(stringify!($key) => Some(InProxy::$in_proxy),)*
                    _ => None,
                }
            }
        }
    };
}
pub(super) use trunk_keys;

/// Whether a trunk of the proxy can have a key, and if not, why. `proxy/keys.rs` has the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InProxy {
    Obeyed,
    NoDialogs,
    NoMedia,
    NoUsers,
    NoRequests,
    NoChanges,
    /// Refused, for no more specific reason.
    OnlyForwards,
}

/// Copies the value of a plain key into a field of the type `Field`.
pub(super) trait CopyInto<Field> {
    fn copy_into(&self, field: &mut Field);
}

impl<T: Clone> CopyInto<T> for T {
    fn copy_into(&self, field: &mut T) {
        field.clone_from(self);
    }
}

/// For a switch that is on by default: without the key, the field keeps its own default.
impl CopyInto<bool> for Option<bool> {
    fn copy_into(&self, field: &mut bool) {
        *field = self.unwrap_or(*field);
    }
}

impl CopyInto<Option<Duration>> for Option<Span> {
    fn copy_into(&self, field: &mut Option<Duration>) {
        *field = self.map(|span| span.0);
    }
}

impl CopyInto<Option<Arc<str>>> for Option<String> {
    fn copy_into(&self, field: &mut Option<Arc<str>>) {
        *field = self.as_deref().map(Arc::from);
    }
}

impl CopyInto<Option<Arc<str>>> for Option<Spanned<String>> {
    fn copy_into(&self, field: &mut Option<Arc<str>>) {
        *field = self.as_ref().map(|text| text.get_ref().as_str().into());
    }
}
