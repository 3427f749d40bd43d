//! The shell's commands. As in Kafka, their errors go to standard output and do not change the exit code.

use milena_cli::output::{escape, print};

use super::tree::{Location, Node};

pub(super) const PROMPT: &str = ">> ";

/// Each command's name, arguments and description.
pub(super) const COMMANDS: [(&str, &str, &str); 10] = [
    ("cat", "PATH...", "Prints files."),
    ("cd", "[PATH]", "Changes the working directory."),
    ("exit", "", "Leaves the shell."),
    ("find", "[PATH]...", "Lists all paths below directories."),
    ("help", "", "Lists the commands."),
    ("history", "[COUNT]", "Lists the last command lines."),
    ("ls", "[PATH]...", "Lists directories."),
    ("man", "COMMAND", "Describes a command."),
    ("pwd", "", "Prints the working directory."),
    ("tree", "PATH...", "Prints directories with all their contents."),
];
/// The commands that can be arguments of the tool.
const STANDALONE: [&str; 4] = ["cat", "find", "ls", "tree"];

pub(super) struct Shell<'t> {
    pub(super) directory: Location<'t>,
    pub(super) has_exited: bool,
    is_interactive: bool,
    history: Vec<String>,
}

impl<'t> Shell<'t> {
    pub(super) fn new(root: &'t Node, is_interactive: bool) -> Self {
        Self { directory: Location::root(root), has_exited: false, is_interactive, history: Vec::new() }
    }

    pub(super) fn run_line(&mut self, text: &str) {
        let text = text.trim();
        if !text.is_empty() && self.history.last().is_none_or(|last| last != text) {
            self.history.push(text.to_owned());
        }
        match shlex::split(text) {
            Some(words) => self.run(&words),
            None => line("a quotation or an escape is incomplete"),
        }
    }

    pub(super) fn run(&mut self, words: &[String]) {
        let words = Vec::from_iter(words.iter().map(String::as_str));
        let Some((&name, arguments)) = words.split_first() else { return };
        let choices: &[_] = if self.is_interactive { &COMMANDS.map(|(name, ..)| name) } else { &STANDALONE };
        if !choices.contains(&name) {
            return line(&format!("invalid choice: '{name}' (choose from '{}')", choices.join("', '")));
        }
        if let Some(flag) = arguments.iter().find(|it| it.starts_with('-')) {
            return line(&format!("unrecognized arguments: '{flag}'"));
        }
        match (name, arguments) {
            ("cat" | "man" | "tree", []) => line("too few arguments"),
            ("cat" | "find" | "tree", paths @ [_, ..]) => paths.iter().for_each(|path| self.show(name, path)),
            ("cd", []) => self.cd("/"),
            ("cd", [path]) => self.cd(path),
            ("exit", []) => self.has_exited = true,
            ("find", []) => self.show(name, "."),
            ("help", []) => COMMANDS.iter().for_each(|(name, ..)| man(name)),
            ("history", []) => self.history(usize::MAX),
            ("history", [count]) => match count.parse() {
                Ok(count) => self.history(count),
                Err(_) => line(&format!("history: '{count}' is not a number")),
            },
            ("ls", []) => self.ls(&["."]),
            ("ls", paths) => self.ls(paths),
            ("man", [command]) => man(command),
            ("pwd", []) => line(&self.directory.path()),
            ("cd" | "history" | "man", [_, rest @ ..]) | (_, rest) => {
                line(&format!("unrecognized arguments: '{}'", rest.join(" ")));
            }
        }
    }

    /// Reports a path without a match, in the words that Kafka's command has.
    fn resolve(&self, command: &str, path: &str) -> Vec<Location<'t>> {
        let found = self.directory.resolve(path);
        if found.is_empty() {
            let message = match command {
                "cat" | "tree" => "No such file or directory",
                "cd" => "no such directory",
                _ => "no such file or directory",
            };
            line(&format!("{command}: {path}: {message}."));
        }
        found
    }

    /// `cat`, `find` or `tree`.
    fn show(&self, command: &str, path: &str) {
        for found in self.resolve(command, path) {
            match command {
                "cat" if found.node().is_directory() => line(&format!("cat: {path}: Is a directory")),
                "find" if path.contains(['*', '?', '{']) => find(&found.path(), found.node()),
                "find" => find(path, found.node()),
                _ => tree("", found.node()),
            }
        }
    }

    fn cd(&mut self, path: &str) {
        for found in self.resolve("cd", path) {
            if found.node().is_directory() {
                self.directory = found;
            } else {
                line(&format!("cd: {path}: not a directory."));
            }
        }
    }

    fn ls(&self, paths: &[&str]) {
        let mut all = Vec::from_iter(paths.iter().flat_map(|path| self.resolve("ls", path)));
        all.sort_by_key(|it| it.node().is_directory());
        for (index, found) in all.iter().enumerate() {
            if !found.node().is_directory() {
                line(found.name());
            } else if all.len() > 1 && found.node().children().next().is_some() {
                if index > 0 {
                    line("");
                }
                line(&format!("{}:", found.name()));
            }
            found.node().children().for_each(|(name, _)| line(name));
        }
    }

    fn history(&self, count: usize) {
        for (index, text) in self.history.iter().enumerate().skip(self.history.len().saturating_sub(count)) {
            line(&format!("{index:5}  {text}"));
        }
    }
}

fn man(command: &str) {
    match COMMANDS.iter().find(|(name, ..)| *name == command) {
        Some((name, arguments, description)) => line(&format!("{name:8}{arguments:11}{description}")),
        None => line(&format!("man: unknown command {command}. Type help to get a list of commands.")),
    }
}

fn find(path: &str, node: &Node) {
    line(path);
    node.children().for_each(|(name, child)| find(&format!("{}/{name}", path.trim_end_matches('/')), child));
}

fn tree(indent: &str, node: &Node) {
    if let Node::File(text) = node {
        line(&format!("{indent}{text}"));
    }
    for (name, child) in node.children() {
        line(&format!("{indent}{name}:"));
        tree(&format!("{indent}  "), child);
    }
}

fn line(text: &str) {
    print(&format!("{}\n", escape(text)));
}
