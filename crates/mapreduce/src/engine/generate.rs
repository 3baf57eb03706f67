//! Generates input for tests and benchmarks from a seed: text with known word counts, and records to sort.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use fastrand::Rng;

/// Words are drawn from groups with 1, 2, 4, ... words. All groups are equally frequent, so word n has a frequency of
/// about 1/n.
const GROUPS: usize = 15;
/// The number of different words.
const VOCABULARY: usize = (1 << GROUPS) - 1;
const SYLLABLES: [&str; 40] = [
    "a", "be", "con", "de", "er", "fa", "gi", "ho", "in", "ja", "ka", "lo", "mi", "no", "or", "pa", "qui",
    "ra", "si", "ta", "un", "ve", "wa", "xi", "yo", "za", "the", "ing", "ter", "ment", "al", "es", "ro",
    "li", "st", "an", "en", "ar", "is", "ou",
];
/// The most frequent English words, by frequency.
const FREQUENT_WORDS: [&str; 12] =
    ["the", "of", "and", "to", "a", "in", "that", "he", "was", "it", "his", "is"];
const LINE_BYTES: usize = 72;

/// Text with the word frequencies of a natural language (Zipf's law). Sentences begin with a capital letter and end
/// with punctuation. Lines are about 72 bytes long.
pub struct Text {
    random: Rng,
    words: Vec<String>,
    capitalized: Vec<String>,
    /// The count of each word in lower case and capitalized.
    counts: Vec<[u64; 2]>,
}

impl Text {
    /// Creates the generator for a seed.
    pub fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let words = vocabulary(&mut random);
        let capitalized = words.iter().map(|word| word[..1].to_ascii_uppercase() + &word[1..]).collect();
        let counts = vec![[0; 2]; words.len()];
        Self { random, words, capitalized, counts }
    }

    /// Writes at least `bytes` bytes of whole lines. Returns the number of bytes.
    ///
    /// # Errors
    /// If writing fails.
    pub fn write(&mut self, bytes: u64, to: &mut dyn Write) -> io::Result<u64> {
        let mut written = 0;
        let mut line = Vec::with_capacity(2 * LINE_BYTES);
        let mut first = true;
        while written < bytes {
            line.clear();
            while line.len() < LINE_BYTES {
                let group = 1 << self.random.usize(..GROUPS);
                let word = group - 1 + self.random.usize(..group);
                self.counts[word][usize::from(first)] += 1;
                let text = if first { &self.capitalized[word] } else { &self.words[word] };
                line.extend_from_slice(text.as_bytes());
                let punctuation: &[u8] = match self.random.u8(..) {
                    0..=11 => b", ",
                    12..=29 => b". ",
                    30..=32 => b"! ",
                    33 => b" - ",
                    _ => b" ",
                };
                first = matches!(punctuation[0], b'.' | b'!');
                line.extend_from_slice(punctuation);
            }
            line.pop();
            line.push(b'\n');
            to.write_all(&line)?;
            written += line.len() as u64;
        }
        Ok(written)
    }

    /// Returns how often each word has been written so far.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        for (number, [plain, capital]) in self.counts.iter().enumerate() {
            for (word, count) in [(&self.words[number], plain), (&self.capitalized[number], capital)] {
                if *count > 0 {
                    *counts.entry(word.clone()).or_default() += count;
                }
            }
        }
        counts
    }
}

fn vocabulary(random: &mut Rng) -> Vec<String> {
    let mut words: Vec<String> = FREQUENT_WORDS.iter().map(ToString::to_string).collect();
    let mut known: BTreeSet<String> = words.iter().cloned().collect();
    while words.len() < VOCABULARY {
        // Frequent words should be short.
        let syllables = 1 + random.usize(0..2 + words.len() / 10_000) + usize::from(words.len() > 200);
        let word: String = (0..syllables).map(|_| SYLLABLES[random.usize(..SYLLABLES.len())]).collect();
        if known.insert(word.clone()) {
            words.push(word);
        }
    }
    words
}

/// Writes `count` lines of 100 bytes, including the line ending: ten random printable bytes to sort by, the line
/// number, and padding.
///
/// # Errors
/// If writing fails.
pub fn records(seed: u64, count: u64, to: &mut dyn Write) -> io::Result<()> {
    let mut random = Rng::with_seed(seed);
    let mut line = [b' '; 100];
    line[99] = b'\n';
    for byte in &mut line[26..99] {
        *byte = random.u8(b'A'..=b'Z');
    }
    for number in 0..count {
        for byte in &mut line[..10] {
            *byte = random.u8(b' '..=b'~');
        }
        let mut rest = number;
        for digit in line[12..24].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        to.write_all(&line)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reported_counts_are_correct() {
        let mut text = Text::new(7);
        let mut bytes = Vec::new();
        let written = text.write(200_000, &mut bytes).expect("no I/O error in memory");
        assert_eq!(written, bytes.len() as u64);
        let mut counted: BTreeMap<String, u64> = BTreeMap::new();
        let string = String::from_utf8(bytes.clone()).expect("ASCII");
        for word in string.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty()) {
            *counted.entry(word.to_string()).or_default() += 1;
        }
        assert_eq!(text.counts(), counted);
        assert!(counted.len() > 5000 && counted["the"] > 500, "{} words", counted.len());

        let mut again = Vec::new();
        Text::new(7).write(200_000, &mut again).expect("no I/O error in memory");
        assert_eq!(again, bytes, "the same seed gives the same text");
    }

    #[test]
    fn records_have_100_bytes_each() {
        let mut bytes = Vec::new();
        records(3, 1000, &mut bytes).expect("no I/O error in memory");
        assert_eq!(bytes.len(), 100_000);
        assert!(bytes.chunks(100).all(|line| line[99] == b'\n' && !line[..99].contains(&b'\n')));
        assert_eq!(&bytes[99_912..99_924], b"000000000999");
    }
}
