//! Reaches the hosts of the cluster, and finds out what they have of a project.
//!
//! | module | does |
//! |---|---|
//! | `logins` | keeps a login on each host |
//! | `host` | runs commands on one host, and asks its Docker and its agent |
//! | `watch` | ends the work on a host whose Docker shows no life |
//! | `docker` | lets this machine's Docker and Compose work on a host |
//! | `files` | reaches a project's files, whichever account has deployed them |
//! | `images` | pulls, names and keeps a project's images on a host |
//! | `places` | asks a host what it has where a project's data may be |
//! | `survey` | asks the hosts |
//! | `record` | stores what a project has on a host |

mod docker;
mod files;
mod host;
mod images;
mod logins;
mod places;
mod record;
mod survey;
mod watch;

pub(super) use self::docker::DOCKER;
pub(super) use self::files::Files;
pub(super) use self::host::Host;
pub(super) use self::images::ImageStore;
pub(super) use self::logins::Logins;
pub(super) use self::places::{all_containers, look_into_images};
pub(super) use self::record::next_serial;
pub(super) use self::survey::{Placed, check_access, containers, foreign_note, inventory};
