//! The topic of a command. Devices choose their own names, so a name may only ever fill a part of one level.

use readings::text::excerpt;

use super::template::{NameLookup, Placeholder, Template};

const MAX_BYTES: usize = 255;

#[derive(Debug)]
pub(super) struct Topic(pub(super) Template);

impl Topic {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if !(1..=MAX_BYTES).contains(&text.len()) {
            return Err(format!("must have 1 to {MAX_BYTES} bytes"));
        }
        if text.contains(is_forbidden) {
            return Err("cannot have `+`, `#` or control characters; write {device} for the device's name".to_owned());
        }
        let template = Template::parse(text)?;
        let has_stray_brace = template.literals().any(|literal| literal.contains(['{', '}']));
        if has_stray_brace || !template.placeholders().all(Placeholder::is_name) {
            return Err("the placeholders of a topic are {device}, and {1} for the input's first wildcard".to_owned());
        }
        Ok(Self(template))
    }

    /// Returns the topic with `+` for each level that has a placeholder.
    pub(super) fn filter(&self) -> String {
        let marked = self.0.literals().collect::<Vec<_>>().join("+");
        let levels: Vec<_> = marked.split('/').map(|level| if level.contains('+') { "+" } else { level }).collect();
        levels.join("/")
    }

    pub(super) fn render(&self, name_of: NameLookup<'_, '_>) -> Result<String, String> {
        let mut topic = String::new();
        for (literal, placeholder) in &self.0.parts {
            topic.push_str(literal);
            let name = name_of(*placeholder)?;
            let is_reserved = topic.is_empty() && name.starts_with('$');
            if name.is_empty() || name.contains('/') || name.contains(is_forbidden) || is_reserved {
                return Err(format!(
                    "{placeholder} is {}, which is not one level of a topic; rename the device, or give each level a \
                     `+` in the input's topic filter and write {{1}}/{{2}}",
                    excerpt(name)
                ));
            }
            topic.push_str(name);
        }
        Ok(topic + &self.0.end)
    }
}

fn is_forbidden(char: char) -> bool {
    matches!(char, '+' | '#') || char.is_control()
}
