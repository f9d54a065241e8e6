//! Reads what `cscli decisions list -o raw` prints. Its filters select whole alerts, so it also prints decisions that ban nobody.

use ipnet::IpNet;
use overlay_api::model::Prefix;

/// The start of the first line. `cscli` prints it also if there is no decision, and prints nothing if it fails.
pub(super) const HEADER: &str = "id,source,ip,reason,action,";

/// Returns the clients of a row, or `None` for a line that is no whole row. A decision has none if it is simulated, has ended, asks for
/// something else than a ban, or names a country or a user.
pub(super) fn read_decision(line: &str) -> Option<Vec<IpNet>> {
    let mut is_quoted = false;
    let columns = line.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    });
    let [_, _, target, _, action, _, _, _, time_left, simulated, _, ..] = columns.collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let ((scope, value), is_simulated) = (target.split_once(':')?, simulated.parse::<bool>().ok()?);
    let is_address = ["ip", "range"].iter().any(|it| scope.eq_ignore_ascii_case(it));
    let is_in_force = action.eq_ignore_ascii_case("ban") && !is_simulated && !time_left.starts_with('-');
    Some(if is_address && is_in_force { vec![value.parse::<Prefix>().ok()?.canonical()] } else { Vec::new() })
}
