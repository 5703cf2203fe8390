//! Regular expressions, compiled to automata that read each byte once.
//!
//! Invariant: the memory of a filter's automata is bounded, and so is the work of compiling them, which a
//! leader does between requests.
//!
//! A pattern is parsed, compiled to a nondeterministic automaton (NFA), and that to a deterministic one
//! (DFA). A short pattern can make each stage very slow, so each is charged to the filter's `Cost`.

use regex_automata::Input;
use regex_automata::dfa::{Automaton, StartKind, dense};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_syntax::ast::{self, Ast, ClassSet, ClassSetItem};
use regex_syntax::hir::translate::Translator;

/// The size limit of a pattern's NFA.
const NFA_BYTES_MAX: usize = 256 << 10;
const NESTING_MAX: u32 = 64;
/// The estimated work, in the unit of `Cost::steps`, of folding the case of one code point, and of building
/// one state of the NFA.
const FOLD_STEPS: usize = 16;
const NFA_STATE_STEPS: usize = 256;
const CODE_POINTS: usize = 0x11_0000;
const TOO_COMPLEX: &str = "the regular expression is too complex; use fewer or smaller counts and classes";
const UNICODE_CLASS: &str = r"Unicode classes such as \p{Greek} are not supported; use a range such as [α-ω]";

/// What compiling regular expressions takes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) bytes: usize,
    /// An estimate of the CPU time, in steps of a few nanoseconds.
    pub(crate) steps: usize,
}

impl Cost {
    /// The limit for all regular expressions of one filter together.
    const MAX: Cost = Cost { bytes: 1 << 20, steps: 16 << 20 };

    fn add_steps(&mut self, steps: usize) -> Result<(), &'static str> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > Cost::MAX.steps { Err(TOO_COMPLEX) } else { Ok(()) }
    }
}

/// Counts the code points whose case may have to be folded for `(?i)`. The translator visits each code point
/// of a class, again at each level of the class's nesting.
#[derive(Default)]
struct Folding {
    ignores_case: bool,
    code_points: usize,
}

/// The *width* of a class is an upper bound of its code points. Its *work* is the number of code points that
/// are visited for the classes nested in it. For example, `[a[b-d]]` has the width 4 and the work 3.
fn width_and_work(class: &ClassSet) -> (usize, usize) {
    match class {
        ClassSet::Item(item) => item_width_and_work(item),
        ClassSet::BinaryOp(op) => {
            let (left, right) = (width_and_work(&op.lhs), width_and_work(&op.rhs));
            (left.0 + right.0, left.0 + left.1 + right.0 + right.1)
        }
    }
}

fn item_width_and_work(item: &ClassSetItem) -> (usize, usize) {
    match item {
        ClassSetItem::Empty(_) | ClassSetItem::Literal(_) => (1, 0),
        ClassSetItem::Range(range) => ((range.start.c..=range.end.c).size_hint().0, 0),
        ClassSetItem::Ascii(class) if !class.negated => (128, 128),
        ClassSetItem::Ascii(_) | ClassSetItem::Unicode(_) | ClassSetItem::Perl(_) => {
            (CODE_POINTS, CODE_POINTS)
        }
        ClassSetItem::Bracketed(class) => {
            let (width, work) = width_and_work(&class.kind);
            (if class.negated { CODE_POINTS } else { width }, width + work)
        }
        ClassSetItem::Union(union) => {
            union.items.iter().map(item_width_and_work).fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1))
        }
    }
}

impl ast::Visitor for Folding {
    type Output = usize;
    type Err = !;

    fn visit_pre(&mut self, node: &Ast) -> Result<(), Self::Err> {
        let sets_flag = |flags: &ast::Flags| flags.flag_state(ast::Flag::CaseInsensitive) == Some(true);
        if let Ast::Flags(set) = node {
            self.ignores_case |= sets_flag(&set.flags);
        } else if let Ast::Group(group) = node {
            self.ignores_case |= group.flags().is_some_and(sets_flag);
        } else if let Ast::ClassBracketed(class) = node {
            let (width, work) = width_and_work(&class.kind);
            self.code_points += width + work;
        } else if let Ast::ClassUnicode(_) = node {
            self.code_points += CODE_POINTS;
        }
        Ok(())
    }

    fn finish(self) -> Result<usize, Self::Err> {
        Ok(if self.ignores_case { self.code_points } else { 0 })
    }
}

/// Rejects `\p{…}`. The translator does so only without its Unicode tables, which other crates enable in some
/// builds.
struct NoUnicodeClasses;

impl ast::Visitor for NoUnicodeClasses {
    type Output = ();
    type Err = &'static str;

    fn visit_pre(&mut self, node: &Ast) -> Result<(), Self::Err> {
        if let Ast::ClassUnicode(_) = node { Err(UNICODE_CLASS) } else { Ok(()) }
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Self::Err> {
        if let ClassSetItem::Unicode(_) = item { Err(UNICODE_CLASS) } else { Ok(()) }
    }

    fn finish(self) -> Result<(), Self::Err> {
        Ok(())
    }
}

/// A compiled regular expression.
#[derive(Debug)]
pub(crate) struct Pattern(Box<dense::DFA<Vec<u32>>>);

impl Pattern {
    /// Compiles a pattern, and adds its cost to `cost`, which is that of the filter's earlier patterns. The
    /// error says what is wrong.
    pub(crate) fn compile(pattern: &str, cost: &mut Cost) -> Result<Pattern, String> {
        let malformed =
            |reason: &dyn core::fmt::Display| format!("the regular expression is malformed: {reason}");
        let pattern = with_ascii_classes(pattern);
        let mut parser = ast::parse::ParserBuilder::new().nest_limit(NESTING_MAX).build();
        let tree = parser.parse(&pattern).map_err(|error| malformed(error.kind()))?;
        let Ok(folded) = ast::visit(&tree, Folding::default());
        cost.add_steps(folded.saturating_mul(FOLD_STEPS)).map_err(
            |_| "with (?i), a class may not span most of Unicode; negate it as a whole, as in [^a-z]",
        )?;
        ast::visit(&tree, NoUnicodeClasses)?;
        let translated =
            Translator::new().translate(&pattern, &tree).map_err(|error| malformed(error.kind()))?;

        let limits =
            thompson::Config::new().nfa_size_limit(Some(NFA_BYTES_MAX)).which_captures(WhichCaptures::None);
        let nfa = thompson::Compiler::new()
            .configure(limits)
            .build_from_hir(&translated)
            .map_err(|_| TOO_COMPLEX)?;
        cost.add_steps(nfa.states().len() * NFA_STATE_STEPS)?;
        // A state of the DFA stands for a set of NFA states. Building it takes one step for each of those and
        // each class of bytes. A set takes about a byte for each member, so a limit on the sets' memory also
        // limits the steps.
        let steps_left = Cost::MAX.steps - cost.steps;
        let sets_bytes_max = (steps_left / nfa.byte_classes().alphabet_len()).min(Cost::MAX.bytes);
        let limits = dense::Config::new()
            .dfa_size_limit(Some(Cost::MAX.bytes.saturating_sub(cost.bytes)))
            .determinize_size_limit(Some(sets_bytes_max))
            .start_kind(StartKind::Unanchored);
        let dfa = dense::Builder::new().configure(limits).build_from_nfa(&nfa).map_err(|_| TOO_COMPLEX)?;
        let transitions = dfa.memory_usage() / size_of::<u32>();
        cost.bytes += dfa.memory_usage();
        // The builder does not report its work. This upper bound is capped, because the limit above has kept
        // the work within `steps_left`.
        cost.steps += transitions.saturating_mul(nfa.states().len()).min(steps_left);
        Ok(Pattern(Box::new(dfa)))
    }

    /// Whether it matches anywhere in the text.
    pub(crate) fn is_match(&self, text: &str) -> bool {
        self.0.try_search_fwd(&Input::new(text).earliest(true)).is_ok_and(|found| found.is_some())
    }
}

/// Replaces Go's `\Q…\E` with the escaped text. Without `\E`, the text runs to the end.
pub(crate) fn without_quoting(pattern: &str) -> String {
    let (mut out, mut letters) = (String::with_capacity(pattern.len()), pattern.chars());
    while let Some(letter) = letters.next() {
        match (letter == '\\').then(|| letters.next()).flatten() {
            None => out.push(letter),
            Some('Q') => {
                let (text, rest) = letters.as_str().split_once(r"\E").unwrap_or((letters.as_str(), ""));
                regex_syntax::escape_into(text, &mut out);
                letters = rest.chars();
            }
            Some(escaped) => out.extend(['\\', escaped]),
        }
    }
    out
}

/// Restricts `\d`, `\s`, `\w` and `\b` to ASCII, as Consul does. Their Unicode forms would exceed the size
/// limit.
fn with_ascii_classes(pattern: &str) -> String {
    let (mut out, mut letters) = (String::with_capacity(pattern.len()), pattern.chars());
    while let Some(letter) = letters.next() {
        match (letter == '\\').then(|| letters.next()).flatten() {
            None => out.push(letter),
            Some('d') => out.push_str("[[:digit:]]"),
            Some('D') => out.push_str("[^[:digit:]]"),
            Some('s') => out.push_str("[[:space:]]"),
            Some('S') => out.push_str("[^[:space:]]"),
            Some('w') => out.push_str("[[:word:]]"),
            Some('W') => out.push_str("[^[:word:]]"),
            Some('b') => out.push_str(r"(?-u:\b)"),
            Some('B') => out.push_str(r"(?-u:\B)"),
            Some(escaped) => out.extend(['\\', escaped]),
        }
    }
    out
}
