//! Rows of numbers in few bytes. Each column stores the difference from a base, without the zeros that all share.

/// Rows of equal length, so that one can be read, inserted or removed without decoding the others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Table<const N: usize> {
    bases: [u64; N],
    /// The low bits that are zero in all differences of a column.
    shifts: [u8; N],
    /// The bytes of each column, and their sum.
    widths: [u8; N],
    stride: u8,
    len: u32,
    bytes: Vec<u8>,
}

/// The largest number that fits into this many bytes.
fn largest(width: u8) -> u64 {
    u64::MAX.checked_shr(64 - 8 * u32::from(width)).unwrap_or(0)
}

impl<const N: usize> Table<N> {
    pub const EMPTY: Self =
        Self { bases: [0; N], shifts: [0; N], widths: [0; N], stride: 0, len: 0, bytes: Vec::new() };

    pub fn of(rows: &[[u64; N]]) -> Self {
        let mut table = Self::EMPTY;
        for column in 0..N {
            let values = || rows.iter().map(|row| row[column]);
            let (least, most) = (values().min().unwrap_or(0), values().max().unwrap_or(0));
            let shift = values().fold(0, |bits, value| bits | (value - least)).trailing_zeros() % 64;
            let span = (most - least) >> shift;
            let width = (64 - span.leading_zeros()).div_ceil(8) as u8;
            // Leave room on both sides, or each row of a falling sequence would need a new table.
            let room = ((largest(width) - span) / 2).min(least >> shift);
            (table.bases[column], table.shifts[column]) = (least - (room << shift), shift as u8);
            table.widths[column] = width;
        }
        (table.stride, table.len) = (table.widths.iter().sum(), rows.len() as u32);
        table.bytes = vec![0; table.start(rows.len())];
        rows.iter().enumerate().for_each(|(at, row)| table.write(at, row));
        table
    }

    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// The memory that it takes.
    #[cfg(test)]
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.capacity()
    }

    fn start(&self, at: usize) -> usize {
        at * usize::from(self.stride)
    }

    /// The numbers of a row, each decoded when it is needed.
    pub fn fields(&self, at: usize) -> impl Iterator<Item = u64> {
        let mut from = self.start(at);
        (0..N).map(move |column| {
            let bytes = &self.bytes[from..][..usize::from(self.widths[column])];
            from += bytes.len();
            let difference = bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
            self.bases[column] + (difference << self.shifts[column])
        })
    }

    pub fn row(&self, at: usize) -> [u64; N] {
        let mut row = [0; N];
        row.iter_mut().zip(self.fields(at)).for_each(|(field, number)| *field = number);
        row
    }

    pub fn rows(&self) -> impl Iterator<Item = [u64; N]> {
        (0..self.len()).map(|at| self.row(at))
    }

    fn fits(&self, row: &[u64; N]) -> bool {
        (0..N).all(|column| {
            let (shift, most) = (u32::from(self.shifts[column]), largest(self.widths[column]));
            let difference = row[column].checked_sub(self.bases[column]);
            difference.is_some_and(|it| it.trailing_zeros() >= shift && it >> shift <= most)
        })
    }

    fn write(&mut self, at: usize, row: &[u64; N]) {
        let mut to = self.start(at);
        for (column, number) in row.iter().enumerate() {
            let (difference, width) =
                ((number - self.bases[column]) >> self.shifts[column], usize::from(self.widths[column]));
            self.bytes[to..to + width].copy_from_slice(&difference.to_le_bytes()[..width]);
            to += width;
        }
    }

    pub fn insert(&mut self, at: usize, row: [u64; N]) {
        if !self.fits(&row) {
            let mut rows = Vec::from_iter(self.rows());
            rows.insert(at, row);
            *self = Self::of(&rows);
            return;
        }
        let (start, end, stride) = (self.start(at), self.bytes.len(), usize::from(self.stride));
        if end + stride > self.bytes.capacity() {
            self.bytes.reserve_exact(stride + end / 16);
        }
        self.bytes.resize(end + stride, 0);
        self.bytes.copy_within(start..end, start + stride);
        self.len += 1;
        self.write(at, &row);
    }

    pub fn remove(&mut self, at: usize) -> [u64; N] {
        let (row, bytes) = (self.row(at), self.start(at)..self.start(at + 1));
        self.bytes.drain(bytes);
        self.len -= 1;
        if self.bytes.capacity() > self.bytes.len() * 5 / 4 {
            self.bytes.shrink_to_fit();
        }
        row
    }
}
