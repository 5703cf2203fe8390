//! The parser of expressions, by recursive descent.
//!
//! ```text
//! expression = conjunction { "or" conjunction }
//! conjunction = negation { "and" negation }
//! negation = "not" negation | "(" expression ")" | comparison
//! comparison = selector ( "==" | "!=" | "<" | "<=" | ">" | ">=" ) value
//!            | selector [ "not" ] ( "contains" | "matches" ) value
//!            | selector "is" [ "not" ] "empty"
//!            | value [ "not" ] "in" selector
//! selector = ( name | "[" value "]" ) { "." name | "[" value "]" } | a quoted JSON Pointer
//! value = quoted string | number | "true" | "false" | "null" | "$" name
//! ```
//!
//! In Consul's dialect, text needs no quotes: in `Service == web`, the value is the string "web". All values
//! are parsed as strings there, and the schema converts them to the type of their field.

use crate::field::{Field, Number, Scalar};
use crate::pattern::{Cost, Pattern, without_quoting};
use crate::prefilter::Prefilter;
use crate::schema::{Place, Schema};
use crate::selector::{Fields, Selector, continues_name, starts_name};
use crate::{Filter, FilterSource, Node, SOURCE_BYTES_MAX, SyntaxError, Test, json};
use core::cmp::Ordering;
use core::str::FromStr;
use store::Value;

/// The deepest nesting of parentheses and `not`, and the most parts of a selector.
const DEPTH_MAX: usize = 32;
/// Each comparison may read the whole document.
const COMPARISONS_MAX: usize = 500;

type Parsed<T> = Result<T, SyntaxError>;

/// With a `schema`, the expression is one of Consul's API, in which text needs no quotes.
pub(crate) fn filter(source: &FilterSource, schema: Option<Schema>) -> Parsed<Filter> {
    if source.wire_bytes() > SOURCE_BYTES_MAX {
        let size = source.wire_bytes();
        return fail(
            0,
            format!("with its parameters it has {size} bytes, and the limit is {SOURCE_BYTES_MAX}"),
        );
    }
    let mut parser = Parser { schema, ..Parser::new(&source.expression, &source.parameters) };
    let root = parser.expression(0)?;
    if !parser.rest().is_empty() {
        return parser.expected("'and', 'or' or the end");
    }
    Ok(Filter {
        prefilter: Prefilter::of(&root),
        root,
        comparisons: parser.comparisons,
        patterns: parser.patterns,
    })
}

impl FromStr for Selector {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Parsed<Selector> {
        let mut parser = Parser::new(text, &[]);
        let selector = parser.operand("a field")?.into_selector()?;
        if parser.rest().is_empty() { Ok(selector) } else { parser.expected("the end of the field") }
    }
}

impl FromStr for Fields {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Parsed<Fields> {
        let (mut parser, mut fields) = (Parser::new(text, &[]), Vec::new());
        while fields.is_empty() || parser.symbol(",") {
            let operand = parser.operand("a field")?;
            let (offset, field) = (operand.offset, operand.into_selector()?);
            if fields.contains(&field) {
                return fail(offset, "the index has this field already");
            } else if fields.len() == Fields::COUNT_MAX {
                return fail(offset, format!("an index may have {} fields", Fields::COUNT_MAX));
            }
            fields.push(field);
        }
        if parser.rest().is_empty() { Ok(Fields(fields)) } else { parser.expected("the end of the field") }
    }
}

fn fail<T>(offset: usize, problem: impl Into<String>) -> Parsed<T> {
    Err(SyntaxError { offset, problem: problem.into() })
}

/// A side of a comparison, before the operator shows whether it is the field or the value.
struct Operand {
    offset: usize,
    value: Scalar<'static>,
    /// Its meaning as a field, if it can be one.
    selector: Option<Selector>,
}

impl Operand {
    fn into_selector(self) -> Parsed<Selector> {
        match self.selector {
            Some(selector) if selector.0.len() <= DEPTH_MAX => Ok(selector),
            Some(_) => fail(self.offset, format!("a field may have {DEPTH_MAX} parts")),
            None => fail(self.offset, r#"expected a field, such as spec.replicas or ["first name"]"#),
        }
    }
}

struct Parser<'a> {
    text: &'a str,
    parameters: &'a [(String, Value)],
    at: usize,
    comparisons: usize,
    patterns: Cost,
    schema: Option<Schema>,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, parameters: &'a [(String, Value)]) -> Parser<'a> {
        Parser { text, parameters, at: 0, comparisons: 0, patterns: Cost::default(), schema: None }
    }

    /// Skips spaces, and returns the text after them.
    fn rest(&mut self) -> &'a str {
        let rest = self.text[self.at..].trim_start();
        self.at = self.text.len() - rest.len();
        rest
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        let rest = &self.text[self.at..];
        let taken = &rest[..rest.find(|letter| !belongs(letter)).unwrap_or(rest.len())];
        self.at += taken.len();
        taken
    }

    /// Consumes `symbol` if it comes next, and returns whether it did. `keyword` does so for a whole word.
    fn symbol(&mut self, symbol: &str) -> bool {
        let is_next = self.rest().starts_with(symbol);
        self.at += if is_next { symbol.len() } else { 0 };
        is_next
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        let is_next = self.rest().split_at_checked(keyword.len()).is_some_and(|(word, after)| {
            word.eq_ignore_ascii_case(keyword)
                && !after.starts_with(|next| continues_name(next) || next == '.')
        });
        self.at += if is_next { keyword.len() } else { 0 };
        is_next
    }

    fn expected<T>(&mut self, what: &str) -> Parsed<T> {
        let hint = match self.rest().chars().next() {
            None => ", but the expression ends",
            Some('=') => "; compare with ==",
            Some('&' | '|' | '!') => "; the logical operators are 'and', 'or' and 'not'",
            Some('\'' | '‘' | '’' | '“' | '”' | '„') => "; put text between straight double quotes",
            Some(_) => "",
        };
        fail(self.at, format!("expected {what}{hint}"))
    }

    fn expression(&mut self, depth: usize) -> Parsed<Node> {
        self.series("or", Node::Or, |parser| parser.series("and", Node::And, |parser| parser.negation(depth)))
    }

    fn series(
        &mut self,
        keyword: &str,
        combine: fn(Vec<Node>) -> Node,
        operand: impl Fn(&mut Self) -> Parsed<Node>,
    ) -> Parsed<Node> {
        let mut operands = vec![operand(self)?];
        while self.keyword(keyword) {
            operands.push(operand(self)?);
        }
        Ok(if operands.len() == 1 { operands.remove(0) } else { combine(operands) })
    }

    fn negation(&mut self, depth: usize) -> Parsed<Node> {
        if depth > DEPTH_MAX {
            fail(self.at, format!("it is nested deeper than {DEPTH_MAX} levels"))
        } else if self.keyword("not") {
            Ok(Node::Not(Box::new(self.negation(depth + 1)?)))
        } else if self.symbol("(") {
            let inner = self.expression(depth + 1)?;
            if self.symbol(")") { Ok(inner) } else { self.expected("'and', 'or' or ')'") }
        } else {
            self.comparison()
        }
    }

    fn comparison(&mut self) -> Parsed<Node> {
        self.comparisons += 1;
        if self.comparisons > COMPARISONS_MAX {
            return fail(self.at, format!("it has more than {COMPARISONS_MAX} comparisons"));
        }
        let left = self.operand("a field")?;
        let mut is_negated = self.keyword("not");
        let offset = left.offset;
        let (selector, test) = if self.keyword("in") {
            if self.rest().starts_with(['(', '[']) {
                return fail(
                    self.at,
                    "expected a field's name; to allow several values, join comparisons with 'or'",
                );
            }
            (self.operand("a field")?.into_selector()?, Test::Contains(self.value_of(left)?))
        } else {
            (left.into_selector()?, self.test(&mut is_negated)?)
        };
        let signed = |node| if is_negated { Node::Not(Box::new(node)) } else { node };
        let Some(schema) = self.schema else { return Ok(signed(Node::Comparison(selector, test))) };
        let path: Vec<&str> = selector.0.iter().map(String::as_str).collect();
        let Some((place, field_type)) = schema(&path) else {
            return fail(offset, format!("there is no field {selector}"));
        };
        let test = field_type.adapt(test).or_else(|problem| fail(offset, format!("{selector} {problem}")))?;
        Ok(match place {
            Place::Direct => signed(Node::Comparison(selector, test)),
            // The path starts with a list, and the comparison has to hold for one of its elements.
            Place::InElements => {
                let (list, rest) = selector.0.split_at(1);
                let comparison = signed(Node::Comparison(Selector(rest.to_vec()), test));
                Node::Any(Selector(list.to_vec()), Box::new(comparison))
            }
            // The documents omit this field because it is always empty, 0 or false. So the result is a
            // constant: an empty `And` always holds, and an empty `Or` never does.
            Place::Omitted if test.holds(&field_type.zero()) => signed(Node::And(Vec::new())),
            Place::Omitted => signed(Node::Or(Vec::new())),
        })
    }

    /// Parses an operator and its value. `is_negated` says whether a `not` has preceded them, and is also set
    /// for `!=` and `is not`.
    fn test(&mut self, is_negated: &mut bool) -> Parsed<Test> {
        if self.keyword("contains") {
            return Ok(Test::Contains(self.value()?));
        } else if self.keyword("matches") {
            return self.pattern().map(Test::Matches);
        } else if *is_negated {
            return self.expected("'in', 'contains' or 'matches'");
        } else if self.keyword("is") {
            *is_negated = self.keyword("not");
            return if self.keyword("empty") {
                Ok(Test::IsEmpty)
            } else {
                self.expected("'empty' or 'not empty'")
            };
        }
        *is_negated = self.symbol("!=");
        if *is_negated || self.symbol("==") {
            return Ok(Test::Equals(self.value()?));
        }
        let orders = [("<", Ordering::Less), (">", Ordering::Greater)];
        let Some((_, order)) = orders.into_iter().find(|(symbol, _)| self.symbol(symbol)) else {
            return self.expected("an operator: ==, !=, <, <=, >, >=, in, contains, matches or is empty");
        };
        let or_equal = self.symbol("=");
        match self.operand("a value")? {
            Operand { value: Scalar::Null | Scalar::Bool(_), offset, .. } => {
                fail(offset, "only numbers and strings have an order")
            }
            operand => Ok(Test::Ordered { order, or_equal, operand: self.value_of(operand)? }),
        }
    }

    fn value(&mut self) -> Parsed<Scalar<'static>> {
        self.operand("a value").and_then(|operand| self.value_of(operand))
    }

    /// Uses an operand as the value of its comparison.
    fn value_of(&self, operand: Operand) -> Parsed<Scalar<'static>> {
        let Scalar::String(word) = &operand.value else { return Ok(operand.value) };
        if self.schema.is_some() || self.text[operand.offset..].starts_with(['"', '`', '$']) {
            return Ok(operand.value);
        }
        // As text, `True` would differ from every boolean, and so `active != True` would hold for all
        // documents.
        let problem = match word.to_ascii_lowercase().as_str() {
            "true" => "write true for the boolean, or put text between double quotes",
            "false" => "write false for the boolean, or put text between double quotes",
            "null" | "none" | "nil" => "write null for no value, or put text between double quotes",
            _ => "text belongs between double quotes, and two fields cannot be compared",
        };
        fail(operand.offset, problem)
    }

    fn pattern(&mut self) -> Parsed<Pattern> {
        let operand = self.operand("a regular expression")?;
        let offset = operand.offset;
        let Scalar::String(text) = self.value_of(operand)? else {
            return fail(offset, "a regular expression must be a string");
        };
        // Only Consul's dialect has `\Q…\E`. Other expressions are also compiled by leaders of earlier
        // releases, so their syntax stays as it is.
        let text = if self.schema.is_some() { without_quoting(&text).into() } else { text };
        Pattern::compile(&text, &mut self.patterns).or_else(|problem| fail(offset, problem))
    }

    /// Parses one side of a comparison, both as a value and, if possible, as a field. For example, `"/a/b"`
    /// is a string or the field `a.b`. `what` names the expected thing for errors.
    fn operand(&mut self, what: &str) -> Parsed<Operand> {
        let (rest, offset) = (self.rest(), self.at);
        if rest.starts_with(starts_name) || rest.starts_with('[') {
            let selector = Some(self.selector()?);
            let value = match &self.text[offset..self.at] {
                word @ ("null" | "true" | "false") if self.schema.is_some() => {
                    Scalar::String(word.to_owned().into())
                }
                "null" => Scalar::Null,
                word @ ("true" | "false") => Scalar::Bool(word == "true"),
                // A word with brackets can only be a field, and is never unquoted text.
                word if word.contains('[') && what != "a field" => {
                    return fail(offset, format!("expected {what}"));
                }
                word => Scalar::String(word.to_owned().into()),
            };
            return Ok(Operand { offset, value, selector });
        } else if !rest.starts_with(|first: char| first.is_ascii_digit() || "-\"`$".contains(first)) {
            return self.expected(what);
        }
        let mut value = self.literal()?;
        if let (Scalar::Number(_), Some(_)) = (&value, self.schema) {
            value = Scalar::String(self.text[offset..self.at].to_owned().into());
        }
        let selector = if let (Scalar::String(text), true) = (&value, rest.starts_with('"')) {
            pointer(text)
        } else {
            None
        };
        Ok(Operand { offset, value, selector })
    }

    fn selector(&mut self) -> Parsed<Selector> {
        let mut names =
            Vec::from_iter(Some(self.take_while(continues_name).to_owned()).filter(|n| !n.is_empty()));
        loop {
            if self.text[self.at..].starts_with('.') {
                self.at += 1;
                match self.take_while(continues_name) {
                    "" => return fail(self.at, "expected a name after the dot"),
                    name => names.push(name.to_owned()),
                }
            } else if self.text[self.at..].starts_with('[') {
                self.at += 1;
                let offset = self.at;
                names.push(match self.literal()? {
                    Scalar::String(name) => name.into_owned(),
                    Scalar::Number(Number::Integer(index @ 0..)) => index.to_string(),
                    Scalar::Number(_) | Scalar::Null | Scalar::Bool(_) => {
                        return fail(offset, "expected a name or an index");
                    }
                });
                if !self.symbol("]") {
                    return self.expected("']'");
                }
            } else {
                return Ok(Selector(names));
            }
        }
    }

    /// A quoted string, a number or a parameter.
    fn literal(&mut self) -> Parsed<Scalar<'static>> {
        let (rest, offset) = (self.rest(), self.at);
        if rest.starts_with('"') {
            let Some(quoted) = json::first_value(rest) else {
                return fail(offset, "the string has no closing quote");
            };
            self.at += quoted.len();
            let problem =
                "the string has an unknown escape; double each backslash, or put the text between backticks";
            json::unquote(quoted)
                .map_or_else(|| fail(offset, problem), |text| Ok(Scalar::String(text).into_owned()))
        } else if self.symbol("`") {
            let text = self.take_while(|letter| letter != '`').to_owned();
            if self.symbol("`") {
                Ok(Scalar::String(text.into()))
            } else {
                fail(offset, "the string has no closing backtick")
            }
        } else if self.symbol("$") {
            let name = self.take_while(|letter| letter.is_alphanumeric() || letter == '_');
            let bound = self.parameters.iter().find(|(bound, _)| bound == name);
            match bound.map(|(_, value)| Field::of_view(value.view())) {
                Some(Field::Scalar(scalar)) => Ok(scalar.into_owned()),
                Some(_) => fail(offset, format!("${name} must be a string, a number, a boolean or null")),
                None => fail(offset, format!("no value is bound to ${name}")),
            }
        } else {
            let word = self.take_while(|letter| continues_name(letter) || ".+:".contains(letter));
            let number = Number::parse(word).filter(|_| word.ends_with(|last: char| last.is_ascii_digit()));
            number.map_or_else(
                || fail(offset, "expected a number, or text between double quotes"),
                |n| Ok(Scalar::Number(n)),
            )
        }
    }
}

/// The selector that a JSON Pointer stands for.
fn pointer(text: &str) -> Option<Selector> {
    let names = text.strip_prefix('/')?.split('/');
    Some(Selector(names.map(|name| name.replace("~1", "/").replace("~0", "~")).collect()))
}
