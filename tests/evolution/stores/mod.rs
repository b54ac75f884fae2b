//! Stored data that one build writes and another build reads.

mod builds;
mod data;
#[path = "../../durable/fixtures.rs"]
#[expect(dead_code, reason = "the fixtures belong to another test binary")]
mod fixtures;
mod folds;
mod host;
mod kept_fields;
mod named_codecs;
mod named_fields;
mod operator;
mod rows;
mod states;
mod storage;
mod uncleared_fields;
mod without_layout;
