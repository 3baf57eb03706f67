//! The content of a simulated file, in copy-on-write sectors.
//!
//! The log fills its segments with zeros in advance, and a power loss copies one image of a file to the other. With
//! sectors that are shared until they change, this costs little. A sector of zeros takes no memory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Bytes that a device writes atomically.
pub(super) const SECTOR: usize = 512;

const ZEROS: [u8; SECTOR] = [0; SECTOR];

/// The content of a file. Bytes that were never written are zero.
#[derive(Clone, Default)]
pub(super) struct Image {
    len: usize,
    /// The sectors by number. A missing one contains zeros.
    sectors: BTreeMap<usize, Arc<[u8; SECTOR]>>,
}

/// Splits `range` at sector boundaries. Returns the number of each sector and the range within it.
fn parts(range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    (range.start / SECTOR..range.end.div_ceil(SECTOR)).map(move |sector| {
        let first = sector * SECTOR;
        (sector, range.start.max(first) - first..range.end.min(first + SECTOR) - first)
    })
}

impl Image {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Truncates the image, or extends it with zeros.
    pub fn resize(&mut self, len: usize) {
        if len < self.len {
            self.sectors.split_off(&len.div_ceil(SECTOR));
            if let Some(last) = self.sectors.get_mut(&(len / SECTOR)) {
                Arc::make_mut(last)[len % SECTOR..].fill(0);
            }
        }
        self.len = len;
    }

    fn writable(&mut self, sector: usize) -> &mut [u8; SECTOR] {
        Arc::make_mut(self.sectors.entry(sector).or_insert_with(|| Arc::new(ZEROS)))
    }

    /// Writes `data` at `offset`, extending the image if necessary.
    pub fn write(&mut self, offset: usize, data: &[u8]) {
        let end = offset + data.len();
        self.len = self.len.max(end);
        let mut rest = data;
        for (sector, range) in parts(offset..end) {
            let (now, later) = rest.split_at(range.len());
            rest = later;
            if now != &ZEROS[..now.len()] || self.sectors.contains_key(&sector) {
                self.writable(sector)[range].copy_from_slice(now);
            }
        }
    }

    /// Fills `buffer` from `offset`. Returns false if the image is too short.
    pub fn read(&self, offset: usize, buffer: &mut [u8]) -> bool {
        let Some(end) = offset.checked_add(buffer.len()).filter(|end| *end <= self.len) else { return false };
        let mut rest = buffer;
        for (sector, range) in parts(offset..end) {
            let (now, later) = rest.split_at_mut(range.len());
            rest = later;
            now.copy_from_slice(&self.sectors.get(&sector).map_or(&ZEROS, |content| &**content)[range]);
        }
        true
    }

    /// Copies all sectors of `range`, as far as `other` contains them, extending this image if necessary. The range
    /// must begin at a sector boundary.
    pub fn copy(&mut self, other: &Image, range: Range<usize>) {
        let end = range.end.next_multiple_of(SECTOR).min(other.len);
        if range.start < end {
            self.len = self.len.max(end);
        }
        for sector in range.start / SECTOR..end.div_ceil(SECTOR) {
            match other.sectors.get(&sector) {
                Some(content) => self.sectors.insert(sector, Arc::clone(content)),
                None => self.sectors.remove(&sector),
            };
        }
    }

    /// Flips a bit.
    ///
    /// # Panics
    /// If the image is too short.
    pub fn flip(&mut self, offset: usize, bit: u8) {
        assert!(offset < self.len, "offset {offset} is beyond the end of a file of {} bytes", self.len);
        self.writable(offset / SECTOR)[offset % SECTOR] ^= 1 << bit;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(image: &Image) -> Vec<u8> {
        let mut bytes = vec![7; image.len()];
        assert!(image.read(0, &mut bytes));
        bytes
    }

    /// Returns an offset at or just after a quarter of a sector. There are few of them, so that ranges and images often
    /// end at the same offset.
    fn offset(rng: &mut fastrand::Rng) -> usize {
        rng.usize(0..12) * SECTOR / 4 + rng.usize(0..2)
    }

    /// Applies a random operation to an image and to a vector that models it.
    fn apply_random_op(
        rng: &mut fastrand::Rng,
        image: &mut Image,
        model: &mut Vec<u8>,
        other: (&Image, &[u8]),
    ) {
        let at = offset(rng);
        match rng.u8(0..5) {
            0 => {
                image.resize(at);
                model.resize(at, 0);
            }
            1 | 2 => {
                let fill = rng.u8(0..2);
                let data = vec![fill; rng.usize(0..2 * SECTOR)];
                image.write(at, &data);
                model.resize(model.len().max(at + data.len()), 0);
                model[at..at + data.len()].copy_from_slice(&data);
            }
            3 if !model.is_empty() => {
                let at = rng.usize(0..model.len());
                image.flip(at, 3);
                model[at] ^= 8;
            }
            _ => {
                let start = at / SECTOR * SECTOR;
                let range = start..start + offset(rng);
                image.copy(other.0, range.clone());
                for sector in range.step_by(SECTOR).filter(|sector| *sector < other.1.len()) {
                    let content = &other.1[sector..other.1.len().min(sector + SECTOR)];
                    model.resize(model.len().max(sector + content.len()), 0);
                    let end = model.len().min(sector + SECTOR);
                    model[sector..end].fill(0);
                    model[sector..sector + content.len()].copy_from_slice(content);
                }
            }
        }
    }

    #[test]
    fn an_image_behaves_like_a_vector_of_bytes() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut one, mut two) = (Image::default(), Image::default());
            let (mut first, mut second) = (Vec::new(), Vec::new());
            for _ in 0..40 {
                apply_random_op(&mut rng, &mut one, &mut first, (&two, &second));
                std::mem::swap(&mut one, &mut two);
                std::mem::swap(&mut first, &mut second);
                assert!(bytes(&one) == first && bytes(&two) == second, "seed {seed}");
                assert!(!one.read(1, &mut vec![0; one.len()]), "seed {seed}");
            }
        }
    }
}
