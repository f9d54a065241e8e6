//! The content of `join_token_file`: a token, or the command that `cluster init` and `cluster join-token` print.

use overlay_api::model::ManagerHost;

/// A join token, and the manager that the file names beside it.
pub struct JoinFile<'a> {
    /// The token, which is not checked yet.
    pub token: &'a str,
    /// The manager in the command.
    pub manager: Option<ManagerHost>,
}

impl<'a> JoinFile<'a> {
    /// Parses the file. A text without the command is taken for a token.
    pub fn parse(text: &'a str) -> Self {
        let Some((_, arguments)) = text.split_once("overlayctl cluster join --token ") else {
            return Self { token: text, manager: None };
        };
        let mut words = arguments.lines().next().unwrap_or_default().split_whitespace();
        let token = words.next().unwrap_or_default();
        Self { token, manager: words.next().and_then(|word| word.trim_matches('\'').parse().ok()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_a_token_or_the_printed_command() {
        for (text, manager) in [
            ("OVL1-a", None),
            (
                "Run:\r\n\r\n    overlayctl cluster join --token OVL1-a 10.0.0.1:2377\r\n",
                Some("10.0.0.1:2377"),
            ),
            ("overlayctl cluster join --token OVL1-a '[fd00::1]:2378'", Some("[fd00::1]:2378")),
            ("overlayctl cluster join --token OVL1-a\nThen wait.", None),
        ] {
            let file = JoinFile::parse(text);
            assert_eq!((file.token, file.manager), ("OVL1-a", manager.map(|text| text.parse().unwrap())));
        }
    }
}
