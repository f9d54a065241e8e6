//! The report of `overlayctl apply`.

use overlay_api::{Applied, AppliedObject, ApplyResult, Difference};

/// One line for each object, and below it the settings that change. Those of a new object are shown only in a dry run.
pub(crate) fn applied(applied: &Applied) -> String {
    let mut text = String::new();
    for AppliedObject { kind, name, result, differences } in &applied.objects {
        text += &format!("{kind} {name}: {result}\n");
        if *result == ApplyResult::Created && !applied.dry_run {
            continue;
        }
        for Difference { key, from, to } in differences {
            for (sign, value) in [('-', from), ('+', to)] {
                text.extend(
                    value
                        .iter()
                        .map(|value| format!("  {sign} {}: {}\n", key.escape_debug(), value.escape_debug())),
                );
            }
        }
    }
    if applied.dry_run {
        text += "This was a dry run: the cluster stays as it is.\n";
    }
    text
}
