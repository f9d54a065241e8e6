//! The applications. Each has nginx as `web`, PostgreSQL as `db`, and a `writer` of rows.
//!
//! | module | contents |
//! |---|---|
//! | this one | what tells the applications apart |
//! | `files` | puts an application's images and files on a host |
//! | `compose` | starts its containers, and looks at them |
//! | `laptop` | deploys it with `overlayctl compose` |
//! | `release` | builds the releases of `orders` |

mod compose;
mod files;
mod laptop;
mod release;

pub(crate) use files::import_image;
pub(crate) use laptop::NGINX;

/// Hosts are given by their index.
#[derive(Debug)]
pub(crate) struct Application {
    /// That of its Compose project or stack.
    pub(crate) name: &'static str,
    source: Source,
    /// The TCP port that its file publishes at first.
    pub(crate) port: u16,
    pub(crate) udp_port: Option<u16>,
    /// The port of its service `app`, through which clients outside write rows.
    pub(crate) app_port: Option<u16>,
    /// The names of its services in Overlay.
    pub(crate) web_service: &'static str,
    db_service: &'static str,
    /// The hosts with Traefik. Without any, clients connect to nginx.
    pub(crate) proxies: &'static [usize],
    pub(crate) webs: &'static [usize],
    db: usize,
    pub(crate) writers: &'static [usize],
}

#[derive(Debug)]
enum Source {
    /// A Compose file, and the arguments of `overlayctl network create` for each of its networks.
    Compose(&'static str, &'static [&'static str]),
    Stack(&'static str),
    /// A Compose file that `overlayctl compose` deploys from a laptop.
    Unchanged(&'static str),
}

pub(crate) static SHOP: Application = Application {
    name: "shop",
    source: Source::Compose(include_str!("shop.yaml"), &["shop"]),
    port: 8080,
    udp_port: None,
    app_port: None,
    web_service: "site",
    db_service: "database",
    proxies: &[],
    webs: &[0, 1, 2],
    db: 0,
    writers: &[0, 1, 2],
};

pub(crate) static BLOG: Application = Application {
    name: "blog",
    source: Source::Stack(include_str!("blog.yaml")),
    port: 8081,
    udp_port: None,
    app_port: None,
    web_service: "blog_web",
    db_service: "blog_db",
    proxies: &[1, 2],
    webs: &[1, 0],
    db: 2,
    writers: &[1],
};

pub(crate) static CHAT: Application = Application {
    name: "chat",
    source: Source::Compose(include_str!("chat.yaml"), &["chat_front", "chat_back --internal"]),
    port: 8082,
    udp_port: Some(7000),
    app_port: None,
    web_service: "chat_web",
    db_service: "chat_db",
    proxies: &[],
    webs: &[2, 0],
    db: 0,
    writers: &[2],
};

pub(crate) static STORE: Application = Application {
    name: "store",
    source: Source::Unchanged(include_str!("store.yaml")),
    port: 8083,
    udp_port: None,
    app_port: None,
    web_service: "store_web",
    db_service: "",
    proxies: &[],
    webs: &[0, 1],
    db: 0,
    writers: &[0],
};

pub(crate) static ORDERS: Application = Application {
    name: "orders",
    source: Source::Unchanged(include_str!("orders/compose.yaml")),
    port: 8084,
    app_port: Some(8085),
    web_service: "orders_web",
    ..STORE
};

impl Application {
    pub(crate) fn needs_laptop(&self) -> bool {
        matches!(self.source, Source::Unchanged(_))
    }

    /// The name of its network, if it has only one.
    pub(crate) fn network(&self) -> String {
        if self.needs_laptop() { format!("{}_default", self.name) } else { self.name.to_owned() }
    }

    pub(crate) fn has_proxy(&self) -> bool {
        !self.proxies.is_empty()
    }

    /// The Compose service that publishes the ports, and its hosts.
    pub(crate) fn entrance(&self) -> (&'static str, &'static [usize]) {
        if self.has_proxy() { ("proxy", self.proxies) } else { ("web", self.webs) }
    }
}
