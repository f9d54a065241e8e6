//! Lists the local API: the router's routes with the bodies of their handlers, the errors, and the names in `overlay_api`.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use syn::visit::{self, Visit};
use syn::{
    Expr, ExprMethodCall, ImplItem, Item, ItemFn, Pat, ReturnType, Stmt, Type, TypePath, UseTree, Visibility,
};

use crate::Lines;
use crate::fields::{self, Direction};
use crate::source::{Source, last, literal, name_and_argument};

/// A method and a path of the router, with what its handler says.
pub(crate) struct Route {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) handler: ItemFn,
    /// The type that the handler parses.
    pub(crate) request: Option<Type>,
    /// The type that it returns as JSON.
    pub(crate) response: Option<Type>,
}

/// The types of the bodies.
pub(crate) fn types(root: &Path) -> Result<Source> {
    Source::read(root, &["src/api"])
}

pub(crate) fn routes(root: &Path) -> Result<Vec<Route>> {
    let mut router = Router::default();
    Source::read(root, &["agent/src/localapi"])?.items.iter().for_each(|item| router.visit_item(item));
    let route = |(method, path, handler): (String, String, Expr)| {
        let handler = function(root, &handler).with_context(|| format!("{method} {path}"))?;
        let ReturnType::Type(_, result) = &handler.sig.output else { bail!("{path} returns nothing") };
        let request = handler.block.stmts.iter().find_map(parsed_type);
        let response = name_and_argument(result)?.1.cloned();
        Ok(Route { method, path, handler, request, response })
    };
    router.routes.into_iter().map(route).collect()
}

pub(crate) fn lines(root: &Path) -> Result<Lines> {
    let types = types(root)?;
    let mut lines = fields::lines(&types, "error", "ApiError", Direction::Out)?;
    for Route { method, path, request, response, .. } in routes(root)? {
        let path = path.split('/').map(|part| if part.starts_with('{') { "*" } else { part });
        let route = format!("{} {}", method.to_uppercase(), path.collect::<Vec<_>>().join("/"));
        if let Some(request) = request {
            lines.extend(fields::lines_of(&types, &format!("{route} takes"), &request, Direction::In)?);
        }
        if let Some(response) = response {
            lines.extend(fields::lines_of(&types, &format!("{route} gives"), &response, Direction::Out)?);
        }
        lines.insert(route);
    }
    for item in &Source::read(root, &["src/api/lib.rs"])?.items {
        for (name, defined_as) in exports(item) {
            lines.extend(
                members(&types, &defined_as).iter().map(|member| format!("overlay_api::{name}{member}")),
            );
            lines.insert(format!("overlay_api::{name}"));
        }
    }
    Ok(lines)
}

/// Finds calls such as `.route("/path", get(handler).post(other))`.
#[derive(Default)]
struct Router {
    routes: Vec<(String, String, Expr)>,
}

impl Visit<'_> for Router {
    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        visit::visit_expr_method_call(self, call);
        let Some(path) = call.args.first().and_then(literal).filter(|_| call.method == "route") else {
            return;
        };
        let mut add = |method, handler: &Expr| self.routes.push((method, path.clone(), handler.clone()));
        let mut methods = &call.args[1];
        while let Expr::MethodCall(call) = methods {
            add(call.method.to_string(), &call.args[0]);
            methods = &call.receiver;
        }
        if let Expr::Call(call) = methods
            && let Expr::Path(method) = &*call.func
        {
            add(last(&method.path), &call.args[0]);
        }
    }
}

/// The definition of a handler.
fn function(root: &Path, handler: &Expr) -> Result<ItemFn> {
    let Expr::Path(handler) = handler else { bail!("the handler is not given as module::function") };
    let module = handler.path.segments[0].ident.to_string();
    let places = ["cluster", "containers", "diagnosis", "services"]
        .map(|wing| ["", ".rs"].map(|end| format!("agent/src/localapi/{wing}/{module}{end}")));
    let places: Vec<&str> = places.iter().flatten().map(String::as_str).collect();
    let function = Source::read(root, &places)?.items.into_iter().find_map(|item| match item {
        Item::Fn(it) if it.sig.ident == last(&handler.path) => Some(it),
        _ => None,
    });
    function.with_context(|| format!("the handler is not in {module}"))
}

/// The `T` of `let request: T = parse(&body)?;` or `let T { .. } = parse(&body)?;`.
fn parsed_type(statement: &Stmt) -> Option<Type> {
    let Stmt::Local(local) = statement else { return None };
    let Expr::Try(tried) = &*local.init.as_ref()?.expr else { return None };
    let Expr::Call(call) = &*tried.expr else { return None };
    match &local.pat {
        _ if !matches!(&*call.func, Expr::Path(it) if it.path.is_ident("parse")) => None,
        Pat::Type(it) => Some(*it.ty.clone()),
        Pat::Struct(it) => Some(TypePath { qself: None, path: it.path.clone() }.into()),
        _ => None,
    }
}

/// The public names that an item introduces, each with the name of its definition.
fn exports(item: &Item) -> Vec<(String, String)> {
    fn used(tree: &UseTree) -> Vec<(String, String)> {
        match tree {
            UseTree::Path(it) => used(&it.tree),
            UseTree::Group(it) => it.items.iter().flat_map(used).collect(),
            UseTree::Name(it) => vec![(it.ident.to_string(), it.ident.to_string())],
            UseTree::Rename(it) => vec![(it.rename.to_string(), it.ident.to_string())],
            UseTree::Glob(_) => Vec::new(),
        }
    }
    let name = match item {
        Item::Use(it) if is_public(&it.vis) => return used(&it.tree),
        Item::Struct(it) if is_public(&it.vis) => &it.ident,
        Item::Enum(it) if is_public(&it.vis) => &it.ident,
        Item::Const(it) if is_public(&it.vis) => &it.ident,
        Item::Type(it) if is_public(&it.vis) => &it.ident,
        Item::Fn(it) if is_public(&it.vis) => &it.sig.ident,
        _ => return Vec::new(),
    };
    vec![(name.to_string(), name.to_string())]
}

/// The public fields, variants, functions and constants of a type, or the value of a constant.
fn members(types: &Source, name: &str) -> Vec<String> {
    let of_item = |item: &Item| match item {
        Item::Struct(it) if it.ident == name => {
            let public = it.fields.iter().filter(|field| is_public(&field.vis));
            public.flat_map(|field| &field.ident).map(|field| format!(".{field}")).collect()
        }
        Item::Enum(it) if it.ident == name => {
            it.variants.iter().map(|it| format!("::{}", it.ident)).collect()
        }
        Item::Const(it) if it.ident == name => {
            literal(&it.expr).iter().map(|it| format!(" = {it}")).collect()
        }
        Item::Impl(it) if name_and_argument(&it.self_ty).is_ok_and(|(of, _)| of == name) => {
            it.items.iter().flat_map(associated).collect()
        }
        _ => Vec::new(),
    };
    types.items.iter().flat_map(of_item).collect()
}

/// The name of a public constant or function. For a function that is a table, as `http_status` is, also its rows.
fn associated(item: &ImplItem) -> Vec<String> {
    match item {
        ImplItem::Const(it) if is_public(&it.vis) => vec![format!("::{}", it.ident)],
        ImplItem::Fn(it) if is_public(&it.vis) => {
            let mut lines = vec![format!("::{}", it.sig.ident)];
            if let [Stmt::Expr(Expr::Match(table), _)] = &*it.block.stmts {
                lines.extend(table.arms.iter().filter_map(|arm| {
                    let Pat::Path(case) = &arm.pat else { return None };
                    Some(format!("::{}({}) = {}", it.sig.ident, last(&case.path), literal(&arm.body)?))
                }));
            }
            lines
        }
        _ => Vec::new(),
    }
}

const fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}
