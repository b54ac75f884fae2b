//! Snapshot tests of the compiler errors for invalid message registrations and actors.
//!
//! The text after `error[E…]` comes from the compiler. After a toolchain update, you may need to
//! run `TRYBUILD=overwrite cargo test --package tellwire-shop --test ui` and review the changes.

#[test]
fn invalid_programs_fail_to_compile_with_expected_errors() {
    let cases = trybuild::TestCases::new();
    cases.compile_fail("tests/ui/derive_*.rs");
    cases.compile_fail("tests/ui/messages_*.rs");
    cases.compile_fail("tests/ui/protocol_*.rs");
    cases.compile_fail("tests/ui/spawn_*.rs");
}
