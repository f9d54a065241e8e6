//! Lists the fields and enum values that serde reads or writes for a type, with paths as in `jq`.

use anyhow::{Context as _, Result, bail};
use heck::{ToKebabCase as _, ToLowerCamelCase as _, ToSnakeCase as _};
use syn::{Attribute, Fields, Ident, Item, ItemEnum, Type};

use crate::Lines;
use crate::source::{Source, attribute, literal, name_and_argument};

/// Whether Overlay reads or writes the value.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Direction {
    In,
    Out,
}

impl Direction {
    /// The type that serde uses in place of the declared one. `serialize_with` must name a function of that type.
    pub(crate) fn stand_in(self, attributes: &[Attribute]) -> Result<Option<Type>> {
        let keys = match self {
            Self::In => ["from", "try_from", "with"],
            Self::Out => ["into", "serialize_with", "with"],
        };
        let name = keys.into_iter().find_map(|key| serde(attributes, key));
        Ok(name.as_deref().and_then(|name| name.split("::").next()).map(syn::parse_str).transpose()?)
    }

    /// The names of a field or a variant. One that serde skips has none.
    pub(crate) fn names(
        self,
        container: &[Attribute],
        own: &[Attribute],
        ident: &Ident,
    ) -> Result<Vec<String>> {
        let (skip, aliases) = match self {
            Self::In => ("skip_deserializing", attribute(own, "serde", "alias")),
            Self::Out => ("skip_serializing", Vec::new()),
        };
        if serde(own, "skip").or(serde(own, skip)).is_some() {
            return Ok(Vec::new());
        }
        let name = ident.to_string();
        let name = match serde(container, "rename_all").as_deref() {
            None => name,
            Some("lowercase") => name.to_lowercase(),
            Some("snake_case") => name.to_snake_case(),
            Some("kebab-case") => name.to_kebab_case(),
            Some("camelCase") => name.to_lower_camel_case(),
            Some(other) => {
                bail!("{name}: rename_all = {other:?} is unknown\nhint: add it in tests/interface")
            }
        };
        Ok([vec![serde(own, "rename").unwrap_or(name)], aliases].concat())
    }
}

/// Lists the type with this name. Each line starts with `prefix`.
pub(crate) fn lines(source: &Source, prefix: &str, name: &str, direction: Direction) -> Result<Lines> {
    lines_of(source, prefix, &syn::parse_str(name)?, direction)
}

/// Lists a type. Each line starts with `prefix`.
pub(crate) fn lines_of(source: &Source, prefix: &str, ty: &Type, direction: Direction) -> Result<Lines> {
    let mut walk = Walk { source, direction, lines: Lines::new() };
    walk.value(&format!("{prefix} "), ty)?;
    Ok(walk.lines)
}

struct Walk<'a> {
    source: &'a Source,
    direction: Direction,
    lines: Lines,
}

impl Walk<'_> {
    fn value(&mut self, path: &str, ty: &Type) -> Result<()> {
        let (name, argument) = name_and_argument(ty).with_context(|| path.to_owned())?;
        let kind = match (&*name, argument) {
            ("Option" | "Box", Some(inner)) => return self.value(path, inner),
            ("Vec" | "BTreeSet", Some(inner)) => return self.value(&format!("{path}[]"), inner),
            ("BTreeMap", Some(inner)) => return self.value(&format!("{path}.*"), inner),
            ("bool", _) => "boolean",
            ("Value", _) => "any",
            ("u8" | "u16" | "u32" | "u64" | "usize" | "i32" | "i64" | "f64" | "NonZeroU32", _) => "number",
            ("String" | "PathBuf" | "IpAddr" | "Ipv4Addr" | "Ipv6Addr" | "IpNet" | "SocketAddr", _) => {
                "string"
            }
            _ if self.source.is_text(&name) => "string",
            _ => return self.definition(path, &name),
        };
        self.lines.insert(format!("{path}: {kind}"));
        Ok(())
    }

    fn definition(&mut self, path: &str, name: &str) -> Result<()> {
        match self.source.find(name)? {
            Some(Item::Type(it)) => self.value(path, &it.ty),
            Some(Item::Enum(it)) => self.variants(path, it),
            Some(Item::Struct(it)) => match self.direction.stand_in(&it.attrs)? {
                Some(ty) => self.value(path, &ty),
                None => self.fields(path, &it.attrs, &it.fields),
            },
            _ => bail!("{path}: the type {name} is unknown\nhint: add it or its file in tests/interface"),
        }
    }

    fn fields(&mut self, path: &str, container: &[Attribute], fields: &Fields) -> Result<()> {
        for field in fields {
            let has = |key| serde(&field.attrs, key).is_some();
            let ty = self.direction.stand_in(&field.attrs)?.unwrap_or_else(|| field.ty.clone());
            let Some(ident) = field.ident.as_ref().filter(|_| !has("flatten")) else {
                self.value(path, &ty)?;
                continue;
            };
            for name in self.direction.names(container, &field.attrs, ident)? {
                let path = format!("{path}.{name}");
                let has_default = has("default") || serde(container, "default").is_some();
                match self.direction {
                    Direction::In if has_default || name_and_argument(&ty)?.0 == "Option" => {
                        self.lines.insert(format!("{path} is optional"));
                        self.value(&path, &ty)?;
                    }
                    Direction::Out if has("skip_serializing_if") => self.value(&format!("{path}?"), &ty)?,
                    _ => self.value(&path, &ty)?,
                }
            }
        }
        Ok(())
    }

    fn variants(&mut self, path: &str, item: &ItemEnum) -> Result<()> {
        let path = serde(&item.attrs, "tag").map_or_else(|| path.to_owned(), |tag| format!("{path}.{tag}"));
        for variant in &item.variants {
            if serde(&item.attrs, "untagged").is_some() {
                self.fields(&path, &variant.attrs, &variant.fields)?;
                continue;
            }
            let names = match variant.discriminant.as_ref().and_then(|(_, keyword)| literal(keyword)) {
                Some(keyword) => vec![keyword],
                None => self.direction.names(&item.attrs, &variant.attrs, &variant.ident)?,
            };
            for name in names {
                self.lines.extend(variant.fields.is_empty().then(|| format!("{path} = {name}")));
                self.fields(&format!("{path}.{name}"), &variant.attrs, &variant.fields)?;
            }
        }
        Ok(())
    }
}

/// The value of a key in `#[serde(…)]`.
pub(crate) fn serde(attributes: &[Attribute], key: &str) -> Option<String> {
    attribute(attributes, "serde", key).pop()
}
