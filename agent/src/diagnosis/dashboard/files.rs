//! The files of the page, which are built into the program.

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Returns the media type and the content of the file with this path.
pub(super) fn find(path: &str) -> Option<(&'static str, &'static str)> {
    Some(match path {
        "/" => ("text/html; charset=utf-8", include_str!("page/index.html")),
        "/style.css" => ("text/css; charset=utf-8", include_str!("page/style.css")),
        "/icon.svg" => ("image/svg+xml", include_str!("page/icon.svg")),
        "/cluster.js" => (SCRIPT, include_str!("page/cluster.js")),
        "/addresses.js" => (SCRIPT, include_str!("page/addresses.js")),
        "/connections.js" => (SCRIPT, include_str!("page/connections.js")),
        "/dom.js" => (SCRIPT, include_str!("page/dom.js")),
        "/findings.js" => (SCRIPT, include_str!("page/findings.js")),
        "/format.js" => (SCRIPT, include_str!("page/format.js")),
        "/journal.js" => (SCRIPT, include_str!("page/journal.js")),
        "/main.js" => (SCRIPT, include_str!("page/main.js")),
        "/map.js" => (SCRIPT, include_str!("page/map.js")),
        "/paths.js" => (SCRIPT, include_str!("page/paths.js")),
        "/picture.js" => (SCRIPT, include_str!("page/picture.js")),
        "/search.js" => (SCRIPT, include_str!("page/search.js")),
        "/services.js" => (SCRIPT, include_str!("page/services.js")),
        "/widgets.js" => (SCRIPT, include_str!("page/widgets.js")),
        _ => return None,
    })
}
