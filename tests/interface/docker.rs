//! Lists what users of Docker write and read: the driver's name, and the labels.

use overlay_api::model::{CONNECTION_LABEL, CONTAINER_LABEL};
use overlay_core::services::declared::OPTION_LABELS;
use overlayd_docker::{DRIVER, LABELS};

use crate::Lines;

pub(crate) fn lines() -> Lines {
    let options = OPTION_LABELS.iter().map(|label| &label.key);
    let labels = LABELS.iter().chain(&[CONNECTION_LABEL, CONTAINER_LABEL]).chain(options);
    labels.map(|label| format!("docker label {label}")).chain([format!("docker driver {DRIVER}")]).collect()
}
