//! Splits topics and selectors into the words by which they are indexed. A word is a run of letters and digits.
//!
//! The *outline* of a selector is its literal text, with a placeholder character for each variable part.

use std::iter::Peekable;
use std::str::Chars;

/// The placeholder for a variable part that matches any text.
pub(super) const ANY: char = '\0';

/// The placeholder for a variable part that is empty or begins with a delimiter.
pub(super) const DELIMITED: char = '\u{1}';

pub(super) fn of(text: &str) -> impl Iterator<Item = &str> {
    text.split(is_delimiter).filter(|word| !word.is_empty())
}

/// Returns the words that occur in every text that matches the outline.
pub(super) fn required(outline: &str) -> Vec<Box<str>> {
    // A word that touches a placeholder may be longer in the topic, so it is not required. The exception is a word
    // before `DELIMITED`, if a delimiter or the end follows that placeholder. Scan backwards to see what follows.
    let mut reversed = String::new();
    for letter in outline.chars().rev() {
        let ends_word = letter == DELIMITED && reversed.chars().next_back().is_none_or(is_delimiter);
        reversed.push(if letter == DELIMITED { ANY } else { letter });
        if ends_word {
            reversed.push('/');
        }
    }

    let outline: String = reversed.chars().rev().collect();
    of(&outline).filter(|word| !word.contains(ANY)).map(Box::from).collect()
}

/// The outline of one component of a URL pattern, as the parser has normalized it.
pub(super) fn outline_of_url_pattern(component: &str) -> String {
    let mut outline = String::new();
    let mut letters = component.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => outline.extend(letters.next()),
            ':' | '*' | '(' | '{' => {
                outline.push(if letter == '{' && letters.peek() == Some(&'/') { DELIMITED } else { ANY });
                skip_group(letter, &mut letters);
                letters.next_if(|modifier| matches!(modifier, '?' | '*' | '+'));
            }
            _ => outline.push(letter),
        }
    }

    // In a URL pattern such as `/a/:id?`, the slash before a variable part is optional together with that part. Replace
    // both with one placeholder.
    outline.replace(&format!("/{ANY}"), &DELIMITED.to_string())
}

/// Advances `letters` past the variable part of a URL pattern that begins with `first`: `:name`, `(regexp)` or
/// `{group}`.
fn skip_group(first: char, letters: &mut Peekable<Chars<'_>>) {
    if first == ':' {
        while letters.next_if(|next| !is_delimiter(*next) || matches!(next, '_' | '$')).is_some() {}
    }

    let mut parentheses = usize::from(first == '(');
    let mut is_in_braces = first == '{';
    while (parentheses > 0 || is_in_braces)
        && let Some(letter) = letters.next()
    {
        match letter {
            '\\' => _ = letters.next(),
            '(' => parentheses += 1,
            ')' => parentheses = parentheses.saturating_sub(1),
            '}' if parentheses == 0 => is_in_braces = false,
            _ => {}
        }
    }
}

fn is_delimiter(letter: char) -> bool {
    letter.is_ascii() && !letter.is_ascii_alphanumeric() && letter != ANY
}
