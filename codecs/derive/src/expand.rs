//! Macro expansion: translates a type's `#[remote(…)]` attribute into a single line of
//! `remote_messages!`.

use proc_macro2::{Literal, TokenStream};
use quote::{ToTokens, quote};
use syn::meta::ParseNestedMeta;
use syn::parse::ParseStream;
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::{DeriveInput, Error, Expr, Ident, LitInt, LitStr, Result, Token, Type, parenthesized};

use crate::manifest::validation_error;
use crate::schema_hash;

/// Expands the derive, or returns an error with the span of the invalid input.
pub(crate) fn remote_message(input: &DeriveInput) -> Result<TokenStream> {
    if let Some(parameter) = input.generics.params.first() {
        return Err(Error::new(parameter.span(), GENERIC_TYPE));
    }
    let Keys { manifest, codecs, into, schema, evolve, ignored, earlier, by_position, older } =
        Keys::parse(input)?;
    let manifest = manifest.ok_or_else(|| Error::new(input.ident.span(), NO_MANIFEST))?;
    let codecs = codecs.map_or(quote!(::tellwire::codec::Bincode), ToTokens::into_token_stream);
    let schema = match schema.unwrap_or_else(|| Schema::Hash(computed_hash(input))) {
        Schema::None => None,
        Schema::Hash(hash) => Some(quote!(schema = #hash,)),
    };
    let evolve = evolve.map(|()| quote!(evolve,));
    let ignore = (!ignored.is_empty()).then(|| quote!(ignore(#(#ignored),*),));
    let earlier = earlier.map(|format| quote!(earlier = #format,));
    let by_position = by_position.map(|()| quote!(by_position,));
    let options = quote!(#schema #evolve #ignore #earlier #by_position);
    let into = into.into_iter();
    let message = &input.ident;
    let older = older.iter().map(|(manifest, old)| quote!(until understood #manifest => #old));
    // `remote_messages!` always defines a table, which a single type does not need. The anonymous
    // constant keeps the table out of the caller's scope.
    Ok(quote! {
        const _: () = {
            ::tellwire::remote_messages! {
                table MESSAGE, codecs = [#codecs];
                #manifest => #message #(as #into)* { #options #(#older),* },
            }
        };
    })
}

/// The parsed keys of `#[remote(…)]`.
#[derive(Default)]
struct Keys {
    manifest: Option<LitStr>,
    codecs: Option<Punctuated<Type, Token![,]>>,
    into: Option<Type>,
    schema: Option<Schema>,
    evolve: Option<()>,
    ignored: Vec<LitStr>,
    earlier: Option<Expr>,
    by_position: Option<()>,
    older: Vec<(LitStr, Type)>,
}

/// The value of the `schema` key: the hash that nodes compare, if any.
enum Schema {
    None,
    Hash(TokenStream),
}

impl Keys {
    fn parse(input: &DeriveInput) -> Result<Self> {
        let mut keys = Self::default();
        for attribute in input.attrs.iter().filter(|attribute| attribute.path().is_ident("remote"))
        {
            attribute.parse_nested_meta(|key| keys.read(&key))?;
        }
        Ok(keys)
    }

    fn read(&mut self, key: &ParseNestedMeta<'_>) -> Result<()> {
        let name = key.path.get_ident().map(Ident::to_string).unwrap_or_default();
        match name.as_str() {
            "manifest" => set(&mut self.manifest, manifest(key.value()?)?, key),
            "codec" => {
                let codec: Type = key.value()?.parse()?;
                set(&mut self.codecs, Punctuated::from_iter([codec]), key)
            }
            "codecs" => set(&mut self.codecs, codecs(key)?, key),
            "into" => set(&mut self.into, key.value()?.parse()?, key),
            "schema" => set(&mut self.schema, schema(key.value()?)?, key),
            "evolve" => set(&mut self.evolve, (), key),
            "ignore" => {
                self.ignored.extend(ignored(key)?);
                Ok(())
            }
            "earlier" => set(&mut self.earlier, key.value()?.parse()?, key),
            "by_position" => set(&mut self.by_position, (), key),
            "until_understood" => {
                self.older.push(older_version(key)?);
                Ok(())
            }
            _ => Err(key.error(UNKNOWN_KEY)),
        }
    }
}

fn manifest(input: ParseStream<'_>) -> Result<LitStr> {
    let manifest: LitStr = input.parse()?;
    match validation_error(&manifest.value()) {
        Some(message) => Err(Error::new(manifest.span(), message)),
        None => Ok(manifest),
    }
}

fn codecs(key: &ParseNestedMeta<'_>) -> Result<Punctuated<Type, Token![,]>> {
    let list;
    parenthesized!(list in key.input);
    let codecs = Punctuated::parse_terminated(&list)?;
    if codecs.is_empty() { Err(key.error(NO_CODEC)) } else { Ok(codecs) }
}

fn ignored(key: &ParseNestedMeta<'_>) -> Result<Punctuated<LitStr, Token![,]>> {
    let parse = || {
        let list;
        parenthesized!(list in key.input);
        Punctuated::parse_terminated(&list)
    };
    parse().map_err(|error| Error::new(error.span(), INVALID_IGNORE))
}

fn schema(input: ParseStream<'_>) -> Result<Schema> {
    if input.peek(LitInt) {
        let hash: LitInt = input.parse()?;
        return Ok(Schema::Hash(hash.to_token_stream()));
    }
    let word: Ident = input.parse().map_err(|error| Error::new(error.span(), INVALID_SCHEMA))?;
    if word == "none" { Ok(Schema::None) } else { Err(Error::new(word.span(), INVALID_SCHEMA)) }
}

fn older_version(key: &ParseNestedMeta<'_>) -> Result<(LitStr, Type)> {
    let version;
    parenthesized!(version in key.input);
    let manifest = manifest(&version)?;
    version.parse::<Token![=>]>()?;
    Ok((manifest, version.parse()?))
}

fn computed_hash(input: &DeriveInput) -> TokenStream {
    Literal::u64_unsuffixed(schema_hash::hash(input)).to_token_stream()
}

fn set<T>(slot: &mut Option<T>, value: T, key: &ParseNestedMeta<'_>) -> Result<()> {
    if slot.replace(value).is_some() {
        return Err(key.error("duplicate key"));
    }
    Ok(())
}

const GENERIC_TYPE: &str = "generic types are not supported; register each concrete type \
     with a line of `tellwire::remote_messages!` instead";

const NO_MANIFEST: &str = "a remote message needs a manifest, a wire name with a version: \
                           `#[remote(manifest = \"shop.v1.AddItem\")]`";

const NO_CODEC: &str = "expected at least one codec; without this key, the codec is `Bincode`";

const INVALID_SCHEMA: &str = "expected a hash, as in `schema = 0x1f3a`, or `schema = none`";

const INVALID_IGNORE: &str = "expected the paths of fields, as in `ignore(\"lines.discount\")`";

const UNKNOWN_KEY: &str = "unknown key; expected `manifest`, `codec`, `codecs(…)`, `into`, \
     `schema`, `evolve`, `ignore(…)`, `earlier`, `by_position` or `until_understood(\"…\" => …)`";
