//! Detects field types whose definitions can change without changing the schema hash.

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::{Data, DeriveInput, Field};

/// Returns whether any field names a type that is not known to have a fixed encoding.
pub(crate) fn has_nested_types(input: &DeriveInput) -> bool {
    let is_nested = |field: &Field| names_other_type(field.ty.to_token_stream());
    match &input.data {
        Data::Struct(data) => data.fields.iter().any(is_nested),
        Data::Enum(data) => data.variants.iter().flat_map(|variant| &variant.fields).any(is_nested),
        Data::Union(_) => false,
    }
}

fn names_other_type(tokens: TokenStream) -> bool {
    tokens.into_iter().any(|token| match token {
        TokenTree::Group(group) => names_other_type(group.stream()),
        // Primitive types and modules are in lower case.
        TokenTree::Ident(name) => {
            let name = name.to_string();
            name.starts_with(char::is_uppercase)
                && !name.starts_with("NonZero")
                && !FIXED_TYPES.split(' ').any(|fixed| fixed == name)
        }
        TokenTree::Punct(_) | TokenTree::Literal(_) => false,
    })
}

const FIXED_TYPES: &str = "Arc BTreeMap BTreeSet Box Bytes Duration GaveUp HashMap HashSet Option \
    PathBuf Result Self String SystemTime TaskId Vec VecDeque";
