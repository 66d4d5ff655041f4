//! The cells of the course graders' load grid, such as `R16`, and the throughput of the original 2015 server in them.

use anyhow::{Result, anyhow};

/// Requests per second of the original 2015 server on its own machines; R256 "ran out of buffers".
const ORIGINAL_2015: [(&str, u32); 8] = [
    ("S1", 1190),
    ("S16", 3020),
    ("S32", 2810),
    ("R1", 1030),
    ("R16", 2560),
    ("R32", 2470),
    ("R64", 2600),
    ("R128", 2620),
];
/// The cells of the original's grid, in its order.
pub const CELLS: [&str; 9] = ["S1", "S16", "S32", "R1", "R16", "R32", "R64", "R128", "R256"];
/// Most clients that a cell may have; their ids and buffers must fit.
const CLIENTS_MAX: usize = 65_536;

/// Which server is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// The first server, always.
    First,
    /// A random server for each request.
    Random,
    /// A replica of the key: its coordinator for writes, and any replica for reads.
    Holder,
}

/// One cell: which server is asked, and by how many clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// Which server is asked.
    pub asked: Asked,
    /// Logical clients.
    pub clients: usize,
}

impl Cell {
    /// Reads a name such as `S16`, `R256` or `Z64`.
    ///
    /// # Errors
    /// If the letter or the number of clients is invalid.
    pub fn parse(name: &str) -> Result<Self> {
        let wrong = || {
            anyhow!(
                "invalid cell {name:?}: expected S, R or Z followed by 1 to {CLIENTS_MAX} clients, such as R64"
            )
        };
        let asked = match name.chars().next() {
            Some('S' | 's') => Asked::First,
            Some('R' | 'r') => Asked::Random,
            Some('Z' | 'z') => Asked::Holder,
            _ => return Err(wrong()),
        };
        match name[1..].parse() {
            Ok(clients) if 0 < clients && clients <= CLIENTS_MAX => Ok(Self { asked, clients }),
            _ => Err(wrong()),
        }
    }

    /// The name in the graders' style.
    pub fn name(&self) -> String {
        let letter = match self.asked {
            Asked::First => 'S',
            Asked::Random => 'R',
            Asked::Holder => 'Z',
        };
        format!("{letter}{}", self.clients)
    }

    /// The original 2015 server's requests per second in this cell, if known.
    pub fn original(&self) -> Option<u32> {
        let name = self.name();
        ORIGINAL_2015.iter().find(|(cell, _)| *cell == name).map(|&(_, rate)| rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_names() {
        for name in CELLS {
            assert_eq!(Cell::parse(name).unwrap().name(), name);
        }
        assert_eq!(Cell::parse("S16").unwrap().original(), Some(3020));
        assert_eq!(Cell::parse("R256").unwrap().original(), None);
        for name in ["", "S", "S0", "T4", "R1x", "R-1", "é4", "R65537"] {
            assert!(Cell::parse(name).unwrap_err().to_string().contains("invalid cell"), "{name}");
        }
    }
}
