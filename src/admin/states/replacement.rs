//! Turns an operator's text into a state with its format. The owner then decodes that state.

use serde::de::IgnoredAny;

use super::report::StateText;
use crate::admin::ignored_keys;
use crate::admin::primitive_json::encode_primitive;
use crate::admin::query::describe_json_error;
use crate::codec::format::{JsonProblem, UnknownKeys, json_form};
use crate::node::Encoded;
use crate::service::entity::states::{Inspector, Payload};

/// The replacement of one version of a state.
pub(super) struct Replacement<'a> {
    /// The address of this host.
    pub(super) address: &'a str,
    pub(super) inspector: &'a Inspector,
    /// The state that is replaced.
    pub(super) stored: Option<Payload>,
    /// What happens to the new and the stored fields that this build does not know.
    pub(super) unknown: UnknownKeys,
}

impl Replacement<'_> {
    pub(super) async fn encode(&self, state: StateText) -> Result<Payload, String> {
        let wire_name = self.inspector.own_name().ok_or("the kind stores no states")?.to_owned();
        let kept_format = match (&self.stored, self.unknown) {
            (Some(stored), UnknownKeys::Refuse) => self.inspector.kept_format(stored).await,
            _ => None,
        };
        let input = match state {
            StateText::Json(text) if self.inspector.reads_fields() => {
                return self.encode_fields(&text, kept_format);
            }
            // Only the form by field name has a place for the kept fields.
            _ if kept_format.is_some() => return Err(self.would_drop_kept_fields()),
            StateText::Json(text) => self.encode_json(wire_name, text)?,
            StateText::Hex(digits) => {
                Encoded { wire_name, payload: self.unlabeled(&digits).await? }
            }
            StateText::Labeled { format: None, digits } => {
                Encoded { wire_name, payload: decode(&digits)? }
            }
            StateText::Labeled { format: Some(format), digits } => {
                return Ok((format, decode(&digits)?).into());
            }
        };
        Ok(self.inspector.to_stored(input))
    }

    /// Encodes JSON through this build's layout, or through its extension by the kept fields.
    fn encode_fields(&self, json: &str, kept_format: Option<String>) -> Result<Payload, String> {
        let has_kept_fields = kept_format.is_some();
        let format = kept_format.unwrap_or_else(|| self.inspector.own_format().to_owned());
        let form = json_form(&format).ok_or("the state has no layout; give the state in hex")?;
        let bytes = form.to_bincode(json, self.unknown).map_err(|error| {
            let remedy = match error.problem {
                JsonProblem::UnknownField => {
                    "; correct it, or drop it with --ignore-unknown-fields"
                }
                JsonProblem::Missing if has_kept_fields => {
                    "; --ignore-unknown-fields drops the fields that only another build knows"
                }
                JsonProblem::Opaque => "; give the state in hex",
                _ => "",
            };
            format!("the new state is invalid: {error}{remedy}")
        })?;
        Ok((format, bytes).into())
    }

    fn encode_json(&self, wire_name: String, text: String) -> Result<Encoded, String> {
        let invalid = |error| format!("the new state is invalid: {}", describe_json_error(&error));
        if let Some(wire_name) = self.inspector.json_name() {
            self.refuse_ignored_keys(&text)?;
            serde_json::from_str::<IgnoredAny>(&text).map_err(invalid)?;
            return Ok(Encoded { wire_name, payload: text.into() });
        }
        let no_json = || format!("`{wire_name}` has no JSON codec; give the state in hex");
        let payload = encode_primitive(&wire_name, &text);
        let payload = payload.map_err(|fault| format!("the new state is invalid: {fault}"))?;
        let payload = payload.ok_or_else(no_json)?;
        Ok(Encoded { wire_name, payload })
    }

    /// Decodes digits without a format, unless they may have another layout than this build's.
    async fn unlabeled(&self, digits: &str) -> Result<Vec<u8>, String> {
        let bytes = decode(digits)?;
        let Some(stored) = &self.stored else { return Ok(bytes) };
        if !self.inspector.may_misread(stored, &bytes).await {
            return Ok(bytes);
        }
        Err(format!(
            "the bytes may have the layout of the stored state, which the build on {} would \
             misread, so nothing was replaced; give the state as JSON, or name the format of the \
             bytes with --written-as",
            self.address
        ))
    }

    fn refuse_ignored_keys(&self, text: &str) -> Result<(), String> {
        if self.unknown == UnknownKeys::Drop {
            return Ok(());
        }
        let paths = ignored_keys::find(text, &|json| self.inspector.reencode_json(json));
        if paths.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the new state has unknown fields, so nothing was replaced; correct them, or drop them \
             with --ignore-unknown-fields: `{}`",
            paths.join("`, `")
        ))
    }

    fn would_drop_kept_fields(&self) -> String {
        format!(
            "the stored state has fields that the build on {} does not know, so nothing was \
             replaced; use a host of the newer build, or drop them with --ignore-unknown-fields",
            self.address
        )
    }
}

fn decode(digits: &str) -> Result<Vec<u8>, &'static str> {
    hex::decode(digits).map_err(|_| "the new state must be pairs of hexadecimal digits")
}
