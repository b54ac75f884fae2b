//! Schema hash of a type. The hash covers the names and order of fields and variants, and the field
//! types as written in the source.
//!
//! The type's name, visibility and documentation are excluded. The serde and prost attributes are
//! included, because they affect the encoding. The hash input is built token by token,
//! independently of how a compiler would space the tokens, so the hash is the same on every
//! toolchain.

use std::fmt::Write as _;

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quote::ToTokens;
use syn::{Attribute, Data, DeriveInput, Fields};

/// Computes the schema hash of a type with 64-bit FNV-1a.
pub(crate) fn hash(input: &DeriveInput) -> u64 {
    canonical_text(input)
        .bytes()
        .fold(FNV_OFFSET, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME))
}

fn canonical_text(input: &DeriveInput) -> String {
    let mut text = String::new();
    write_attributes(&input.attrs, &mut text);
    match &input.data {
        Data::Struct(data) => write_fields(&data.fields, &mut text),
        Data::Enum(data) => {
            for variant in &data.variants {
                write_attributes(&variant.attrs, &mut text);
                text.push_str("| ");
                write_tokens(variant.ident.to_token_stream(), &mut text);
                write_fields(&variant.fields, &mut text);
                if let Some((_, number)) = &variant.discriminant {
                    write_tokens(number.to_token_stream(), &mut text);
                }
            }
        }
        Data::Union(data) => {
            for field in &data.fields.named {
                self::write_field(field, &mut text);
            }
        }
    }
    text
}

fn write_fields(fields: &Fields, text: &mut String) {
    let (open, close) = match fields {
        Fields::Named(_) => ("{ ", "} "),
        Fields::Unnamed(_) => ("( ", ") "),
        Fields::Unit => ("", "; "),
    };
    text.push_str(open);
    for field in fields {
        self::write_field(field, text);
    }
    text.push_str(close);
}

fn write_field(field: &syn::Field, text: &mut String) {
    write_attributes(&field.attrs, text);
    write_tokens(field.ident.to_token_stream(), text);
    text.push_str(": ");
    write_tokens(field.ty.to_token_stream(), text);
    text.push_str(", ");
}

fn write_attributes(attributes: &[Attribute], text: &mut String) {
    let affects_encoding = |attribute: &&Attribute| {
        ["serde", "prost"].iter().any(|name| attribute.path().is_ident(name))
    };
    for attribute in attributes.iter().filter(affects_encoding) {
        text.push_str("# ");
        write_tokens(attribute.meta.to_token_stream(), text);
    }
}

fn write_tokens(stream: TokenStream, text: &mut String) {
    for token in stream {
        match token {
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Parenthesis => ("( ", ") "),
                    Delimiter::Brace => ("{ ", "} "),
                    Delimiter::Bracket => ("[ ", "] "),
                    Delimiter::None => ("", ""),
                };
                text.push_str(open);
                write_tokens(group.stream(), text);
                text.push_str(close);
            }
            // Writing to a `String` cannot fail.
            other => drop(write!(text, "{other} ")),
        }
    }
}

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

#[cfg(test)]
mod tests {
    use syn::{DeriveInput, parse_quote};

    use super::{canonical_text, hash};

    #[test]
    fn hash_covers_field_names_order_and_types() {
        let same: [DeriveInput; 3] = [
            parse_quote!(
                struct Item {
                    sku: String,
                    tags: Vec<(u8, [u16; 3])>,
                }
            ),
            parse_quote!(
                #[derive(Debug)]
                pub(crate) struct Article {
                    /// The number on the shelf.
                    pub sku: String,
                    tags: Vec<(u8, [u16; 3])>,
                }
            ),
            parse_quote!(
                #[remote(manifest = "x.v1.A")]
                struct Item {
                    sku: String,
                    tags: Vec<(u8, [u16; 3])>,
                }
            ),
        ];
        assert_eq!(
            canonical_text(&same[0]),
            "{ sku : String , tags : Vec < ( u8 , [ u16 ; 3 ] ) > , } "
        );
        assert!(same.iter().all(|input| hash(input) == hash(&same[0])));
        let others: [DeriveInput; 7] = [
            parse_quote!(
                struct Item {
                    tags: Vec<(u8, [u16; 3])>,
                    sku: String,
                }
            ),
            parse_quote!(
                struct Item {
                    sku: String,
                }
            ),
            parse_quote!(
                struct Item {
                    name: String,
                    tags: Vec<(u8, [u16; 3])>,
                }
            ),
            parse_quote!(
                struct Item {
                    sku: String,
                    tags: Vec<(u8, [u32; 3])>,
                }
            ),
            parse_quote!(
                struct Item {
                    sku: String,
                    #[serde(default)]
                    tags: Vec<(u8, [u16; 3])>,
                }
            ),
            parse_quote!(
                struct Item(String, Vec<(u8, [u16; 3])>);
            ),
            parse_quote!(
                struct Item;
            ),
        ];
        assert!(others.iter().all(|input| hash(input) != hash(&same[0])));
    }

    #[test]
    fn hash_covers_variants() {
        let text_of = |input: DeriveInput| canonical_text(&input);
        let text = text_of(parse_quote!(
            enum Order {
                Now,
                At(u64),
                #[serde(rename = "l")]
                Late {
                    by: u8,
                },
            }
        ));
        assert_eq!(
            text,
            "| Now ; | At ( : u64 , ) # serde ( rename = \"l\" ) | Late { by : u8 , } "
        );
        let reordered: DeriveInput = parse_quote!(
            enum Order {
                Late,
                Now,
            }
        );
        assert_ne!(
            hash(&reordered),
            hash(&parse_quote!(
                enum Order {
                    Now,
                    Late,
                }
            ))
        );
    }
}
