//! Checks the `kvnode` commands and flags in the guides against the program's help, without running them.
//!
//! This also covers inline code and the blocks that are not run. A deprecated alias is not in the help, so it
//! fails.

use super::page::{Page, Part};
use super::report;
use harness::poll::ensure;
use harness::{Res, cli};
use std::collections::BTreeMap;

/// The output of `--help`, by the names of the command and its subcommands.
#[derive(Default)]
struct Help(BTreeMap<Vec<String>, String>);

impl Help {
    fn of(&mut self, command: &[String]) -> Res<&str> {
        if !self.0.contains_key(command) {
            let args: Vec<&str> = command.iter().map(String::as_str).chain(["--help"]).collect();
            let output = cli::run(&args)?;
            ensure(output.code == Some(0), || format!("{args:?}: {}", output.stderr))?;
            self.0.insert(command.to_vec(), output.stdout);
        }
        Ok(&self.0[command])
    }

    /// Checks the words that follow `kvnode`.
    fn check(&mut self, words: &[&str]) -> Res<()> {
        let (mut command, mut words) = (Vec::new(), words.iter());
        while let Some(&word) = words.next() {
            let help = self.of(&command)?;
            if word.starts_with('-') && word != "-" && word.parse::<i64>().is_err() {
                let name = word.split_once('=').map_or(word, |(name, _)| name);
                if takes_value(help, name).ok_or(format!("there is no flag {name}"))? && name == word {
                    words.next();
                }
            } else if subcommands(help, command.is_empty()).any(|name| name == word) {
                command.push(word.to_owned());
            } else {
                ensure(help.contains("\nArguments:"), || format!("there is no command or argument {word}"))?;
            }
        }
        Ok(())
    }
}

/// The program's own help has them in groups between its usage and its flags, with several on a line.
fn subcommands(help: &str, is_root: bool) -> impl Iterator<Item = &str> {
    let (start, end) = if is_root { ("Usage:", "Options:") } else { ("Commands:", "") };
    let section =
        help.lines().skip_while(move |line| !line.starts_with(start)).take_while(move |line| *line != end);
    section.filter_map(|line| line.strip_prefix("  ")?.split("  ").next()).flat_map(|names| names.split(", "))
}

/// Whether the word after a flag is its value, or `None` if the help does not list the flag.
fn takes_value(help: &str, flag: &str) -> Option<bool> {
    // A flag's line has its names and its value, and then two spaces before any description.
    let flags = &help[help.find("\nUsage:")?..];
    let mut usages = flags.lines().filter_map(|line| line.trim_start().split("  ").next());
    let usage = usages
        .find(|usage| usage.starts_with('-') && usage.split([' ', ',', '[', '=']).any(|name| name == flag))?;
    Some(usage.contains(" <"))
}

/// The arguments of each `kvnode` in shell text, up to a redirection or a command for `kvnode` to run.
fn invocations(text: &str) -> Vec<Vec<&str>> {
    let mut found: Vec<Vec<&str>> = Vec::new();
    let mut is_open = false;
    for piece in text.split("\\\n").flat_map(|part| part.split_inclusive(['\n', ';', '|', '&'])) {
        let code = piece.split_once(" #").map_or(piece, |(code, _)| code);
        for word in code.trim_end_matches([';', '|', '&']).split_whitespace() {
            match found.last_mut().filter(|_| is_open) {
                Some(_) if word == "--" || word.contains(['<', '>']) => is_open = false,
                Some(words) => words.push(word.trim_matches(['\'', '"'])),
                None if word.trim_start_matches(['\'', '"']) == "kvnode" => {
                    found.push(Vec::new());
                    is_open = true;
                }
                None => {}
            }
        }
        is_open &= !piece.ends_with(['\n', ';', '|', '&']);
    }
    found
}

pub(crate) fn exist() -> Res<()> {
    let (mut help, mut problems, mut checked) = (Help::default(), Vec::new(), 0);
    for wrong in
        ["kvnode stats", "kvnode user ad", "x | kvnode get k \\\n --endpoints a", "kvnode --listen a b"]
    {
        let is_refused = invocations(wrong).iter().any(|words| help.check(words).is_err());
        ensure(is_refused, || format!("the check accepts {wrong:?}"))?;
    }
    for page in Page::guides()? {
        for (line, part) in &page.parts {
            let text = match part {
                Part::Code(code) => code.clone(),
                Part::Block { language, text } if language == "sh" => text.clone(),
                Part::Block { language, text } if language == "console" => {
                    text.split_inclusive('\n').filter_map(|line| line.strip_prefix("$ ")).collect()
                }
                Part::Block { .. } | Part::Heading(_) | Part::Link(_) | Part::Comment(_) => continue,
            };
            for words in invocations(&text) {
                checked += 1;
                let problem = help.check(&words).err();
                problems.extend(
                    problem.map(|why| format!("{}: kvnode {}: {why}", page.at(*line), words.join(" "))),
                );
            }
        }
    }
    println!("{checked} commands");
    ensure(checked > 0, || "no command was found".to_owned())?;
    report(&problems)
}
