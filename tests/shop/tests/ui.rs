//! Snapshot tests of the compiler errors for invalid message registrations.
//!
//! The text after `error[E…]` comes from the compiler. After a toolchain update, you may need to
//! run `TRYBUILD=overwrite cargo test --package tellwire-shop --test ui` and review the changes.

#[test]
fn wrong_registrations_do_not_compile_and_say_why() {
    let cases = trybuild::TestCases::new();
    cases.compile_fail("tests/ui/derive_*.rs");
    cases.compile_fail("tests/ui/messages_*.rs");
}
