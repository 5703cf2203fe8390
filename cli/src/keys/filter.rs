//! The flags that select documents by their fields.

use crate::input::{self, usage};
use crate::output::{Format, print_stderr};
use clap::Args;
use client::{Filter, Value};
use errors::{Diagnostic, key_text};
use serde_json::Value as Json;

/// An expression and the values of its parameters.
#[derive(Debug, Args)]
pub(crate) struct FilterFlags {
    /// Only the documents for which this expression holds
    #[arg(long = "where", value_name = "EXPRESSION", allow_hyphen_values = true)]
    expression: Option<String>,
    /// Use this text for $NAME in the expression. It needs no quoting or escaping there
    #[arg(long, value_name = "NAME=TEXT", requires = "expression")]
    bind: Vec<String>,
    /// Use a number, true, false or null for $NAME in the expression
    #[arg(long, value_name = "NAME=JSON", requires = "expression")]
    bind_json: Vec<String>,
}

fn split(binding: &str) -> Result<(&str, &str), Diagnostic> {
    let cause = || format!("\"{}\" has no =", key_text(binding));
    let (name, value) = binding
        .split_once('=')
        .ok_or_else(|| usage("a parameter has no value", cause(), "write it as in --bind city=Oslo"))?;
    Ok((name.trim_start_matches('$'), value))
}

/// A warning if the text was probably meant as a number, a boolean or null.
fn text_warning(name: &str, text: &str) -> Option<String> {
    let meant = match serde_json::from_str(text).ok()? {
        Json::Number(_) => "the number",
        Json::Bool(_) => "the boolean",
        Json::Null => "null",
        Json::String(_) | Json::Array(_) | Json::Object(_) => return None,
    };
    Some(format!(
        "${} is taken as the text \"{}\"; use --bind-json for {meant}, or with double quotes for text",
        key_text(name),
        key_text(text)
    ))
}

impl FilterFlags {
    /// The filter, if there is one. It prints warnings about it, except that with JSON stderr may have
    /// nothing but an error.
    pub(crate) fn filter(&self, format: Format) -> Result<Option<Filter>, Diagnostic> {
        let Some(mut filter) = self.expression.as_deref().map(Filter::new) else { return Ok(None) };
        let mut warnings = Vec::new();
        for binding in &self.bind {
            let (name, text) = split(binding)?;
            warnings.extend(text_warning(name, text));
            filter = filter.bind(name, &Value::string(text));
        }
        for binding in &self.bind_json {
            let (name, json) = split(binding)?;
            let malformed =
                |cause| usage(format!("the value of ${name} is not JSON"), cause, "pass text with --bind");
            filter = filter.bind(name, &input::parse_json(json).map_err(malformed)?);
        }
        if format != Format::Json {
            warnings.iter().for_each(|warning| print_stderr(format!("warning: {warning}")));
        }
        Ok(Some(filter))
    }
}
