//! Reads Rust files. Unlike the compiled types, they show each optional field and enum value, in any release.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use syn::parse::ParseStream;
use syn::punctuated::Punctuated;
use syn::{
    Attribute, Expr, ExprLit, Field, GenericArgument, Item, ItemEnum, Lit, LitStr, Meta, PathArguments,
    Token, Type, parse_quote,
};

/// The items of some files, without those of tests.
pub(crate) struct Source {
    pub(crate) items: Vec<Item>,
}

impl Source {
    /// Reads files and folders. One that is missing has no items, so its lines count as removed.
    pub(crate) fn read(root: &Path, paths: &[&str]) -> Result<Self> {
        let mut pending: Vec<_> = paths.iter().map(|path| root.join(path)).collect();
        let mut items = Vec::new();
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                for entry in fs::read_dir(&path)? {
                    pending.push(entry?.path());
                }
            } else if path.is_file()
                && path.extension().is_some_and(|it| it == "rs")
                && !path.ends_with("tests.rs")
            {
                let context = || path.display().to_string();
                for item in syn::parse_file(&fs::read_to_string(&path)?).with_context(context)?.items {
                    items.extend(expand(item).with_context(context)?);
                }
            }
        }
        Ok(Self { items })
    }

    /// Finds the definition of a type.
    pub(crate) fn find(&self, name: &str) -> Result<Option<&Item>> {
        let mut found = self.items.iter().filter(|item| match item {
            Item::Struct(it) => it.ident == name,
            Item::Enum(it) => it.ident == name,
            Item::Type(it) => it.ident == name,
            _ => false,
        });
        match (found.next(), found.next()) {
            (first, None) => Ok(first),
            _ => bail!("two types are called {name}\nhint: give the new one another name"),
        }
    }

    /// Whether a macro gives the type its form as text.
    pub(crate) fn is_text(&self, name: &str) -> bool {
        self.items.iter().any(|item| {
            matches!(item, Item::Macro(it) if matches!(&*last(&it.mac.path), "serde_as_text" | "id")
                && it.mac.tokens.clone().into_iter().last().is_some_and(|token| token.to_string() == name))
        })
    }
}

/// Replaces the model's macros by the types that they define.
fn expand(item: Item) -> syn::Result<Vec<Item>> {
    let Item::Macro(call) = &item else { return Ok(vec![item]) };
    match &*last(&call.mac.path) {
        "text_enum" | "words" => call.mac.parse_body_with(|input: ParseStream<'_>| {
            let attrs = Attribute::parse_outer(input)?;
            input.parse::<LitStr>()?;
            input.parse::<Token![,]>()?;
            Ok(vec![Item::Enum(ItemEnum { attrs, ..input.parse()? })])
        }),
        "service_options" => call.mac.parse_body_with(|input: ParseStream<'_>| {
            let option = |input: ParseStream<'_>| {
                let field = Field::parse_named(input)?;
                input.parse::<Token![=]>()?;
                input.parse::<Expr>().map(|_| field)
            };
            let fields = input.parse_terminated(option, Token![,])?;
            Ok(vec![
                parse_quote!(#[doc = "How a service serves its clients."] #[serde(default)] struct ServiceOptions { #fields }),
                parse_quote!(
                    /// The options to set. The others keep their values, or get their defaults in a new service.
                    type ServiceOptionsChange = ServiceOptions;
                ),
            ])
        }),
        _ => Ok(vec![item]),
    }
}

/// The values of `key` in attributes such as `#[serde(key = "value")]`. A key without a value gives an empty text.
pub(crate) fn attribute(attributes: &[Attribute], name: &str, key: &str) -> Vec<String> {
    let lists = attributes.iter().filter(|it| it.path().is_ident(name));
    let all = lists.flat_map(|it| {
        it.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)
            .expect("a list of keys and values")
    });
    let value =
        |meta: Meta| meta.require_name_value().ok().and_then(|it| literal(&it.value)).unwrap_or_default();
    all.filter(|meta| meta.path().is_ident(key)).map(value).collect()
}

/// A doc comment: a line for each paragraph, and without the links, which lead only to Rust's documentation.
pub(crate) fn doc(attributes: &[Attribute]) -> String {
    let lines = attributes.iter().filter(|it| it.path().is_ident("doc"));
    let lines = lines.filter_map(|it| literal(&it.meta.require_name_value().ok()?.value));
    let text = lines.map(|line| line.trim().to_owned()).collect::<Vec<_>>().join("\n");
    let paragraphs =
        text.split("\n\n").take_while(|it| !it.starts_with("# ")).map(|it| it.replace('\n', " "));
    let mut text = paragraphs.collect::<Vec<_>>().join("\n\n");
    while let Some((before, link)) = text.split_once("`](") {
        text = format!("{before}`]{}", link.split_once(')').map_or("", |(_, after)| after));
    }
    text.replace("[`", "`").replace("`]", "`")
}

/// The value of a string or an integer.
pub(crate) fn literal(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Lit(ExprLit { lit: Lit::Str(it), .. }) => Some(it.value()),
        Expr::Lit(ExprLit { lit: Lit::Int(it), .. }) => Some(it.base10_digits().to_owned()),
        _ => None,
    }
}

/// The last segment of a path.
pub(crate) fn last(path: &syn::Path) -> String {
    path.segments.last().map(|segment| segment.ident.to_string()).unwrap_or_default()
}

/// The name of a type, and its last argument: `BTreeMap` and `V` for `BTreeMap<K, V>`.
pub(crate) fn name_and_argument(ty: &Type) -> Result<(String, Option<&Type>)> {
    let Type::Path(ty) = ty else { bail!("a type without a name") };
    if let Some(PathArguments::AngleBracketed(list)) = ty.path.segments.last().map(|it| &it.arguments)
        && let Some(GenericArgument::Type(argument)) = list.args.last()
    {
        return Ok((last(&ty.path), Some(argument)));
    }
    Ok((last(&ty.path), None))
}
