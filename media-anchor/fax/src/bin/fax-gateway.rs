//! The child process that the tests of the client start. A node has a subcommand for it.

fn main() -> std::io::Result<()> {
    media_fax::serve()
}
