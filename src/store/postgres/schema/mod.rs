//! The creation and migration of the schema. `docs/internals/schema.sql` lists the result.

pub(super) mod init;
pub(super) mod migrations;
