//! The input of a load, which is read again if a node may have lost records. A pipe is kept in memory, up to a limit.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek, Write};
use std::path::Path;

/// The most piped input that is buffered for another pass. Longer input cannot be read again.
const PIPE_KEPT_BYTES_MAX: usize = 64 << 20;

/// A dump.
pub enum Input {
    File(File),
    /// `kept` has all bytes read so far, unless they exceed the limit.
    Pipe {
        source: Box<dyn Read>,
        kept: Option<Cursor<Vec<u8>>>,
    },
}

impl Input {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        Ok(if file.metadata()?.is_file() { Self::File(file) } else { Self::pipe(file) })
    }

    pub fn pipe(source: impl Read + 'static) -> Self {
        Self::Pipe { source: Box::new(source), kept: Some(Cursor::default()) }
    }

    pub fn rewind(&mut self) -> io::Result<()> {
        match self {
            Self::File(file) => file.rewind(),
            Self::Pipe { kept: Some(kept), .. } => kept.rewind(),
            Self::Pipe { kept: None, .. } => Err(io::Error::other(format!(
                "piped input of more than {} MiB cannot be sent again",
                PIPE_KEPT_BYTES_MAX >> 20
            ))),
        }
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => file.read(buffer),
            Self::Pipe { kept: Some(kept), .. } if kept.position() < kept.get_ref().len() as u64 => {
                kept.read(buffer)
            }
            Self::Pipe { source, kept } => {
                let count = source.read(buffer)?;
                if count == 0 && !buffer.is_empty() {
                    // A terminal or a FIFO can deliver more after its end.
                    *source = Box::new(io::empty());
                }
                kept.take_if(|kept| PIPE_KEPT_BYTES_MAX < kept.get_ref().len() + count);
                kept.as_mut().map_or(Ok(()), |kept| kept.write_all(&buffer[..count]))?;
                Ok(count)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_is_read_again_up_to_the_limit() {
        let read_twice = |bytes: u64| {
            let mut input = Input::pipe(io::repeat(1).take(bytes));
            assert_eq!(io::copy(&mut input, &mut io::sink()).unwrap(), bytes);
            input.rewind().and_then(|()| io::copy(&mut input, &mut io::sink()))
        };
        let limit = PIPE_KEPT_BYTES_MAX as u64;
        assert_eq!(read_twice(limit).unwrap(), limit);
        assert!(read_twice(limit + 1).unwrap_err().to_string().contains("more than 64 MiB"));
    }
}
