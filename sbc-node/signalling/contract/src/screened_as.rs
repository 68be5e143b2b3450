//! The lasting effect of a screening rule on a leg.

/// The change that a screening rule has made to a caller's number. It holds for as long as the caller's leg,
/// in every call to which that leg is transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScreenedAs {
    Withheld,
    /// By the `caller-id` of the leg's trunk.
    Replaced,
}
