//! Traces and events as text. Other nodes and containers have written parts of it, so no control character gets through.

use overlay_api::{Event, EventKind, Trace, TraceStep, TraceVerdict};

use super::table::table;

/// The verdict, then the steps, then what to do.
pub(crate) fn trace(Trace { verdict, summary, hint, steps }: &Trace) -> String {
    let row = |TraceStep { stage, verdict, hostname, message, micros }: &TraceStep| {
        let time = micros.map(|micros| format!("{}.{:03} ms", micros / 1000, micros % 1000));
        [
            stage.to_string(),
            word(*verdict).to_owned(),
            printable(hostname),
            time.unwrap_or_default(),
            printable(message),
        ]
    };
    let steps = table(["STEP", "RESULT", "NODE", "TIME", "WHAT HAPPENS"], steps.iter().map(row));
    let hint = hint.as_deref().map(|text| format!("\n{}", self::hint(text))).unwrap_or_default();
    format!("{}: {}\n\n{steps}{hint}", word(*verdict), printable(summary))
}

/// One line.
pub(crate) fn event(event: &Event) -> String {
    let hostname = event.hostname.as_deref().unwrap_or("-");
    let network = match event.networks.as_slice() {
        [network] if event.kind != EventKind::Change => format!("{network}: "),
        _ => String::new(),
    };
    printable(&format!("{}  {:<6}  {hostname}  {network}{}", utc(event.time_ms), event.kind, event.message))
        + "\n"
}

/// A line that says what to do.
pub(crate) fn hint(text: &str) -> String {
    format!("hint: {}\n", printable(text))
}

const fn word(verdict: TraceVerdict) -> &'static str {
    match verdict {
        TraceVerdict::Ok => "ok",
        TraceVerdict::Failed => "FAILED",
        TraceVerdict::Unknown => "unknown",
    }
}

fn printable(text: &str) -> String {
    text.chars()
        .map(|letter| if letter.is_control() { char::REPLACEMENT_CHARACTER } else { letter })
        .collect()
}

/// The time in the format of RFC 3339.
fn utc(unix_ms: u64) -> String {
    /// The Gregorian calendar repeats itself after 400 years.
    const CYCLE_DAYS: u64 = 146_097;
    let (seconds, millis) = (unix_ms / 1000, unix_ms % 1000);
    let days = seconds / 86_400;
    let (mut year, mut month, mut day) = (1970 + days / CYCLE_DAYS * 400, 1, days % CYCLE_DAYS);
    loop {
        let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
        let length = match month {
            2 => 28 + u64::from(is_leap),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if day < length {
            break;
        }
        (year, month, day) = (year + month / 12, month % 12 + 1, day - length);
    }
    let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
    format!("{year}-{month:02}-{:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z", day + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line_whatever_it_contains() {
        let hostile = Event::new(1_709_251_199_999, EventKind::Dns, "a\u{1b}[2J\nb");
        assert_eq!(event(&hostile), "2024-02-29T23:59:59.999Z  dns     -  a\u{fffd}[2J\u{fffd}b\n");
        assert_eq!(utc(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(utc(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
        assert!(utc(u64::MAX).ends_with('Z'));
    }
}
