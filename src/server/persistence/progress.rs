//! Reports the progress of a scan of the log, so that a starting node can send heartbeats meanwhile.

use std::io;
use violet_store::log::Slots;

/// Slots that report each completed read as progress.
pub(crate) struct ReportingSlots<'a> {
    pub(crate) slots: &'a mut dyn Slots,
    pub(crate) on_read: &'a dyn Fn(),
}

impl Slots for ReportingSlots<'_> {
    fn count(&self) -> u32 {
        self.slots.count()
    }

    fn read(&mut self, slot: u32, bytes: usize, read: &mut Vec<u8>) -> io::Result<()> {
        self.slots.read(slot, bytes, read).inspect(|()| (self.on_read)())
    }

    fn read_page(&mut self, slot: u32, at: usize, page: &mut [u8]) -> bool {
        (self.on_read)();
        self.slots.read_page(slot, at, page)
    }

    fn prepare(&mut self, slot: u32) {
        self.slots.prepare(slot);
    }
}
