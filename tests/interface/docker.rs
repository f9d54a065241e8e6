//! Lists what users of Docker write and read: the driver's name, and the labels.

use overlay_api::model::{CONNECTION_LABEL, CONTAINER_LABEL, PREFER_LABEL};
use overlayd_docker::{DRIVER, LABELS};

use crate::Lines;

pub(crate) fn lines() -> Lines {
    let labels = LABELS.iter().chain(&[CONNECTION_LABEL, CONTAINER_LABEL, PREFER_LABEL]);
    labels.map(|label| format!("docker label {label}")).chain([format!("docker driver {DRIVER}")]).collect()
}
