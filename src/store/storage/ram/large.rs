//! Values above 64 KiB. Each takes whole pages, which a side table lists because a record's head has no room for that.

use super::pool::{PAGE_BYTES, PageTable};

/// The large values of one shard, by the number that their record's head stores.
#[derive(Debug, Default)]
pub(super) struct LargeValues {
    values: Vec<LargeValue>,
    vacant: Vec<u32>,
}

#[derive(Debug, Default)]
struct LargeValue {
    pages: Box<[u32]>,
    bytes: usize,
}

impl LargeValues {
    /// Stores a value and returns its number. The caller must hold quota for its pages.
    pub(super) fn insert(&mut self, table: &mut PageTable, value: &[u8]) -> u32 {
        let store = |part: &[u8]| {
            let page = table.allocate();
            table.page_mut(page)[..part.len()].copy_from_slice(part);
            page
        };
        let value = LargeValue { pages: value.chunks(PAGE_BYTES).map(store).collect(), bytes: value.len() };
        let number = self.vacant.pop().unwrap_or_else(|| {
            self.values.push(LargeValue::default());
            self.values.len() as u32 - 1
        });
        self.values[number as usize] = value;
        number
    }

    /// Appends a value.
    pub(super) fn read(&self, table: &PageTable, number: u32, out: &mut Vec<u8>) {
        let LargeValue { pages, bytes } = &self.values[number as usize];
        let end = out.len() + bytes;
        out.reserve(*bytes);
        for page in pages {
            out.extend_from_slice(&table.page(*page)[..PAGE_BYTES.min(end - out.len())]);
        }
    }

    pub(super) fn bytes(&self, number: u32) -> usize {
        self.values[number as usize].bytes
    }

    pub(super) fn first_page(&self, number: u32) -> u32 {
        self.values[number as usize].pages[0]
    }

    pub(super) fn free(&mut self, table: &mut PageTable, number: u32) {
        std::mem::take(&mut self.values[number as usize]).pages.iter().for_each(|page| table.free(*page));
        self.vacant.push(number);
    }
}
