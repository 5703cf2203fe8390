//! Parts of an expression that are valid, but probably do not mean what was intended.

/// Further warnings are dropped.
const WARNINGS_MAX: usize = 5;
/// A warning quotes this many characters of a word.
const WORD_CHARS_MAX: usize = 64;

/// Distinct sentences, in the order of the expression.
#[derive(Debug, Default)]
pub(crate) struct Warnings(pub(crate) Vec<String>);

impl Warnings {
    /// Records that a word without quotes is compared as text.
    pub(crate) fn add_unquoted(&mut self, word: &str) {
        if self.0.len() == WARNINGS_MAX {
            return;
        }
        let word: String = word.chars().take(WORD_CHARS_MAX).collect();
        let advice = match word.to_ascii_lowercase().as_str() {
            "true" => "write true for the boolean, or put text between double quotes",
            "false" => "write false for the boolean, or put text between double quotes",
            "null" | "none" | "nil" => "write null for no value, or put text between double quotes",
            _ => "two fields cannot be compared, and text belongs between double quotes",
        };
        let warning = format!("{word} is taken as the text {word:?}; {advice}");
        if !self.0.contains(&warning) {
            self.0.push(warning);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Filter, FilterSource};
    use store::Value;

    fn warnings(expression: &str) -> Vec<String> {
        let parameters = vec![("name".to_owned(), Value::string("True"))];
        let source = FilterSource { expression: expression.to_owned(), parameters };
        Filter::compile(&source).expect("it is valid").warnings().to_vec()
    }

    #[test]
    fn a_word_that_is_taken_for_text_gets_one_warning() {
        for (expression, word, advice) in [
            ("active != True or paid == True", "True", "write true"),
            ("flags contains FALSE", "FALSE", "write false"),
            ("None not in owners", "None", "write null"),
            ("spent >= plan.budget", "plan.budget", "two fields"),
        ] {
            let all = warnings(expression);
            assert!(matches!(&all[..], [one] if one.starts_with(word) && one.contains(advice)), "{all:?}");
        }
    }

    #[test]
    fn literals_and_parameters_get_none() {
        let expression = r#"a == true and b != null and c > 5 and d == "True" and `x` in e and f == $name"#;
        assert_eq!(warnings(expression), [""; 0]);
    }

    #[test]
    fn warnings_are_bounded() {
        let comparisons: Vec<_> = (0..10).map(|n| format!("a == w{n}{}", "x".repeat(1000))).collect();
        let all = warnings(&comparisons.join(" or "));
        assert!(all.len() == WARNINGS_MAX && all.iter().all(|warning| warning.len() < 256), "{all:?}");
    }
}
