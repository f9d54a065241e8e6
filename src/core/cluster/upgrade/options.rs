//! At level 7, a service has some of its options as labels, where 0.6.0 reads them.

use overlay_api::model::{Labels, Level, ServiceOptions, ServiceOptionsChange};

use crate::cluster::intent::{Command, CreateService};
use crate::cluster::model::LabelledFields;

/// Returns the command that does the same in a cluster of this level.
pub fn as_labels(mut command: Command, level: Level) -> Command {
    match &mut command {
        _ if level >= Level::EIGHTH => {}
        Command::CreateService(request) => label_service(request),
        Command::Batch(batch) => batch.put_services.iter_mut().for_each(label_service),
        Command::UpdateService { change, .. } => {
            let after = ServiceOptions::default().with(change.options.clone());
            for option in LabelledFields::options().filter(|it| (it.is_in)(&change.options)) {
                change.labels_rm.push(option.label.to_owned());
                change.labels_add.remove(option.label);
            }
            change.labels_add.extend(labels_of(&after));
            LabelledFields::options().for_each(|option| (option.leave_out)(&mut change.options));
        }
        _ => {}
    }
    command
}

fn label_service(request: &mut CreateService) {
    request.labels.extend(labels_of(&request.options));
    let mut defaults = ServiceOptionsChange::default();
    LabelledFields::options().for_each(|option| (option.copy)(&ServiceOptions::default(), &mut defaults));
    request.options = request.options.clone().with(defaults);
}

fn labels_of(options: &ServiceOptions) -> Labels {
    LabelledFields::options().filter_map(|it| Some((it.label.to_owned(), it.value(options)?))).collect()
}
