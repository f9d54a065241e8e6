//! The values of a YAML document.

use indexmap::IndexMap;

/// The entries keep the order of the file.
pub type Map = IndexMap<String, Value>;

/// A value of a document.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Value {
    /// No value.
    #[default]
    Null,
    /// A truth value or a number, as the file spells it.
    Literal(String),
    /// A text.
    Text(String),
    /// A sequence.
    List(Vec<Value>),
    /// A mapping.
    Map(Map),
}

/// Makes a mapping.
pub fn map<const N: usize>(entries: [(&str, Value); N]) -> Value {
    Value::Map(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

impl Value {
    /// What a word without quotes means.
    pub(super) fn plain(word: &str) -> Self {
        if ["", "~", "null", "Null", "NULL"].contains(&word) {
            Self::Null
        } else if canonical(word).is_some() {
            Self::Literal(word.to_owned())
        } else {
            // Docker makes a text of a date. Compose 2 refuses one without quotes.
            Self::Text(timestamp(word).unwrap_or_else(|| word.to_owned()))
        }
    }

    /// The value of a key, if this is a mapping that has one.
    pub fn get(&self, key: &str) -> Option<&Self> {
        match self {
            Self::Map(map) => map.get(key).filter(|value| **value != Self::Null),
            _ => None,
        }
    }

    /// The text that Docker makes of a single value: `0x10` becomes `16`.
    pub fn text(&self) -> Option<String> {
        match self {
            Self::Text(text) => Some(text.clone()),
            Self::Literal(word) => canonical(word).or_else(|| Some(word.clone())),
            _ => None,
        }
    }

    /// The items of a list. A single value is a list of one.
    pub fn items(&self) -> &[Self] {
        match self {
            Self::Null => &[],
            Self::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// The entries of a mapping. Other values have none.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &Self)> {
        let map = if let Self::Map(map) = self { Some(map) } else { None };
        map.into_iter().flatten().map(|(key, value)| (key.as_str(), value))
    }

    /// Calls `change` for each text in this value. Keys are left out, as Docker replaces no variables in them.
    pub fn change_texts(&mut self, change: &mut impl FnMut(&mut String)) {
        match self {
            Self::Null | Self::Literal(_) => {}
            Self::Text(text) => change(text),
            Self::List(items) => items.iter_mut().for_each(|item| item.change_texts(change)),
            Self::Map(map) => map.values_mut().for_each(|value| value.change_texts(change)),
        }
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<bool> for Value {
    fn from(truth: bool) -> Self {
        Self::Literal(truth.to_string())
    }
}

/// How Go prints the truth value or number that `word` spells, if it spells one.
fn canonical(word: &str) -> Option<String> {
    if ["true", "True", "TRUE", "false", "False", "FALSE"].contains(&word) {
        return Some(word.to_ascii_lowercase());
    }
    if !word.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) {
        return None;
    }
    let number = word.replace('_', "").to_ascii_lowercase();
    integer(&number).or_else(|| float(&number))
}

fn integer(number: &str) -> Option<String> {
    let digits = number.strip_prefix(['+', '-']).unwrap_or(number);
    let (radix, digits) = [(16, "0x"), (8, "0o"), (2, "0b"), (8, "0"), (10, "")]
        .into_iter()
        .find_map(|(radix, prefix)| Some((radix, digits.strip_prefix(prefix)?)))?;
    let value = i128::from(u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?);
    Some(if number.starts_with('-') { -value } else { value }.to_string())
}

fn float(number: &str) -> Option<String> {
    let value: f64 = number.parse().ok().filter(|value: &f64| value.is_finite())?;
    let scientific = format!("{value:e}");
    let (digits, exponent) = scientific.split_once('e')?;
    Some(match exponent.parse::<i32>().ok()? {
        -4..6 => value.to_string(),
        exponent => format!("{digits}e{exponent:+03}"),
    })
}

/// How Go prints the time that `word` spells, such as `2024-02-01` or `2024-02-01T10:00:00Z`.
fn timestamp(word: &str) -> Option<String> {
    let (date, time, zone) = match word.split_once(['T', 't']) {
        Some((date, rest)) => {
            let (time, zone) = rest.split_at(rest.find(['Z', '+', '-'])?);
            (date, time, zone)
        }
        None => word.split_once(' ').map_or((word, "0:0:0", "Z"), |(date, time)| (date, time, "Z")),
    };
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let [year, month, day] = numbers(date, '-')?;
    let [hour, minute, second] = numbers(time, ':')?;
    let days = match month {
        2 => 28 + u16::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => return None,
    };
    let is_valid =
        date.find('-') == Some(4) && (1..=days).contains(&day) && hour < 24 && minute.max(second) < 60;
    if !is_valid || fraction.parse::<u32>().is_err() {
        return None;
    }
    let zone = match zone.replace(':', "").as_str() {
        "Z" | "+0000" | "-0000" => "+0000 UTC".to_owned(),
        offset if offset.len() == 5 && offset.parse::<i16>().is_ok() => format!("{offset} {offset}"),
        _ => return None,
    };
    let fraction = format!(".{fraction}");
    let fraction = fraction.trim_end_matches(['0', '.']);
    Some(format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{fraction} {zone}"))
}

fn numbers(text: &str, separator: char) -> Option<[u16; 3]> {
    text.split(separator).map(|part| part.parse().ok()).collect::<Option<Vec<_>>>()?.try_into().ok()
}
