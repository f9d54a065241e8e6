//! At level 7, a service has some of its options as labels, where 0.6.0 reads them.

use overlay_api::model::{Labels, Level, ServiceOptions, ServiceOptionsChange};

use crate::cluster::intent::Command;
use crate::cluster::model::LabelledFields;

/// Returns the command that does the same in a cluster of this level.
pub fn as_labels(mut command: Command, level: Level) -> Command {
    match &mut command {
        _ if level >= Level::EIGHTH => {}
        Command::CreateService(request) => label_options(&mut request.options, &mut request.labels),
        Command::Batch(batch) => {
            batch.put_services.iter_mut().for_each(|it| label_options(&mut it.options, &mut it.labels));
        }
        Command::UpdateService { change, .. } => {
            label_change(&mut change.options, &mut change.labels_rm, &mut change.labels_add);
        }
        _ => {}
    }
    command
}

/// Moves these options of a new service to its labels, which an agent of any level takes.
pub fn label_options(options: &mut ServiceOptions, labels: &mut Labels) {
    labels.extend(labels_of(options));
    let mut defaults = ServiceOptionsChange::default();
    LabelledFields::options().for_each(|option| (option.copy)(&ServiceOptions::default(), &mut defaults));
    *options = options.clone().with(defaults);
}

/// The same for a change.
pub fn label_change(change: &mut ServiceOptionsChange, labels_rm: &mut Vec<String>, labels_add: &mut Labels) {
    for option in LabelledFields::options().filter(|it| (it.is_in)(change)) {
        labels_rm.push(option.label.to_owned());
        labels_add.remove(option.label);
    }
    labels_add.extend(labels_of(&ServiceOptions::default().with(change.clone())));
    LabelledFields::options().for_each(|option| (option.leave_out)(change));
}

fn labels_of(options: &ServiceOptions) -> Labels {
    LabelledFields::options().filter_map(|it| Some((it.label.to_owned(), it.value(options)?))).collect()
}
