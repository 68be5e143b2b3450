//! The arguments `NAME=VALUE` of a benchmark.

pub(crate) fn text(name: &str) -> Option<String> {
    std::env::args().find_map(|arg| Some(arg.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
}

pub(crate) fn number(name: &str, default: usize) -> usize {
    text(name).map_or(default, |value| value.parse().expect("a number"))
}
