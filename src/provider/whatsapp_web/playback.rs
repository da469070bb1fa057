//! Reads the duration of a recording, and the dimensions of a video, without decoding it.
//!
//! A file that cannot be parsed yields nothing, and is still sent.

/// The properties that WhatsApp's apps show before they download a recording.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Playback {
    pub(super) seconds: Option<u32>,
    /// A video's width and height, as it is displayed.
    pub(super) pixels: Option<(u32, u32)>,
}

impl Playback {
    /// Reads an MP4, M4A, 3GP, Ogg Opus or MP3 file.
    pub(super) fn of(bytes: &[u8]) -> Self {
        if let Some(movie) = boxes(bytes, b"moov").next() {
            let pixels = boxes(movie, b"trak").find_map(track_pixels);
            return Self { seconds: movie_seconds(movie), pixels };
        }
        let is_ogg = bytes.starts_with(b"OggS");
        Self {
            seconds: if is_ogg { opus_seconds(bytes) } else { mp3_seconds(bytes) },
            pixels: None,
        }
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    field(bytes, at).map(u32::from_be_bytes)
}

/// Rounds a duration to whole seconds, of which there is at least one.
fn seconds(ticks: u64, per_second: u32) -> Option<u32> {
    let per_second = u64::from(per_second);
    let rounded = ticks.checked_add(per_second / 2)?.checked_div(per_second)?;
    u32::try_from(rounded.max(1)).ok().filter(|_| ticks > 0)
}

/// Returns the contents of the MP4 boxes of one type (ISO/IEC 14496-12).
fn boxes<'a>(mut bytes: &'a [u8], wanted: &'static [u8; 4]) -> impl Iterator<Item = &'a [u8]> {
    let all = std::iter::from_fn(move || {
        let (header, size) = match word(bytes, 0)? {
            0 => (8, bytes.len()),
            1 => (16, usize::try_from(u64::from_be_bytes(field(bytes, 8)?)).ok()?),
            size => (8, usize::try_from(size).ok()?),
        };
        let found = (field::<4>(bytes, 4)?, bytes.get(header..size)?);
        bytes = &bytes[size..];
        Some(found)
    });
    all.filter(move |(name, _)| name == wanted).map(|(_, contents)| contents)
}

fn movie_seconds(movie: &[u8]) -> Option<u32> {
    let header = boxes(movie, b"mvhd").next()?;
    if *header.first()? == 0 {
        // The maximum means that the duration is unknown.
        let ticks = word(header, 16).filter(|ticks| *ticks != u32::MAX)?;
        seconds(ticks.into(), word(header, 12)?)
    } else {
        seconds(u64::from_be_bytes(field(header, 24)?), word(header, 20)?)
    }
}

fn track_pixels(track: &[u8]) -> Option<(u32, u32)> {
    let header = boxes(track, b"tkhd").next()?;
    let matrix = if *header.first()? == 0 { 40 } else { 52 };
    let (width, height) = (word(header, matrix + 36)? >> 16, word(header, matrix + 40)? >> 16);
    // Phones store an upright video sideways, with a matrix that rotates it.
    let is_rotated = word(header, matrix)? == 0;
    (width > 0 && height > 0).then_some(if is_rotated { (height, width) } else { (width, height) })
}

/// Reads the sample position of the last Ogg page. Opus counts 48,000 samples per second (RFC 7845).
fn opus_seconds(mut bytes: &[u8]) -> Option<u32> {
    let skipped = u16::from_le_bytes(field(bytes, 38)?);
    let mut samples = 0;
    while bytes.starts_with(b"OggS") {
        // The position is -1 if no packet ends on the page.
        samples = samples.max(i64::from_le_bytes(field(bytes, 6)?));
        let segments = bytes.get(27..27 + usize::from(*bytes.get(26)?))?;
        let body: usize = segments.iter().copied().map(usize::from).sum();
        bytes = bytes.get(27 + segments.len() + body..)?;
    }
    seconds(u64::try_from(samples - i64::from(skipped)).ok()?, 48_000)
}

/// Adds up the frames of an MP3 file, because its bit rate can vary.
fn mp3_seconds(mut bytes: &[u8]) -> Option<u32> {
    if bytes.starts_with(b"ID3") {
        let size = field::<4>(bytes, 6)?;
        let size = size.iter().fold(0, |size, byte| (size << 7) | usize::from(byte & 0x7f));
        bytes = bytes.get(10 + size..)?;
    }
    let (mut total, mut per_second) = (0, 0);
    while let Some((length, samples, rate)) = mp3_frame(bytes) {
        (total, per_second) = (total + u64::from(samples), rate);
        bytes = bytes.get(length..).unwrap_or_default();
    }
    seconds(total, per_second)
}

/// Returns the length, the number of samples and the sample rate of a Layer III frame.
fn mp3_frame(bytes: &[u8]) -> Option<(usize, u32, u32)> {
    const MPEG_1: [u32; 14] = [32, 40, 48, 56, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320];
    const MPEG_2: [u32; 14] = [8, 16, 24, 32, 40, 48, 56, 64, 80, 96, 112, 128, 144, 160];
    let [0xff, version, rates] = field(bytes, 0)? else { return None };
    // The lowest bit only announces a checksum.
    let (kilobits, samples, divisor) = match version | 1 {
        0xfb => (MPEG_1, 1_152, 1),
        0xf3 => (MPEG_2, 576, 2),
        0xe3 => (MPEG_2, 576, 4),
        _ => return None,
    };
    let bits = kilobits.get(usize::from(rates >> 4).checked_sub(1)?)? * 1_000;
    let rate = [44_100, 48_000, 32_000].get(usize::from((rates >> 2) & 3))? / divisor;
    let length = samples / 8 * bits / rate + u32::from((rates >> 1) & 1);
    Some((usize::try_from(length).ok()?, samples, rate))
}
