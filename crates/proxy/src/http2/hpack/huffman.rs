//! The Huffman code of strings (RFC 7541, section 5.2 and appendix B).

/// All bytes, and the end of a string, which must not be sent.
const SYMBOLS: usize = 257;
const LONGEST: u8 = 30;

/// The number of bits of each symbol. The codes follow from these: they count up, from short to
/// long ones.
const LENGTHS: [u8; SYMBOLS] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26, 30,
];

struct HuffmanTables {
    /// The code of each symbol.
    codes: [u32; SYMBOLS],
    /// Codes in the highest bits, with their symbols, in ascending order.
    sorted: [(u32, u16); SYMBOLS],
    /// Symbol and length of the code that a byte starts with. The length is 0 for longer codes.
    short: [(u8, u8); 256],
}

static TABLES: HuffmanTables = {
    let mut tables = HuffmanTables {
        codes: [0; SYMBOLS],
        sorted: [(0, 0); SYMBOLS],
        short: [(0, 0); 256],
    };
    let (mut code, mut length, mut rank, mut byte) = (0u32, 1u8, 0usize, 0usize);
    while length <= LONGEST {
        let mut symbol = 0;
        while symbol < SYMBOLS {
            if LENGTHS[symbol] == length {
                tables.codes[symbol] = code;
                tables.sorted[rank] = (code << (32 - length), symbol as u16);
                while length <= 8 && byte >> (8 - length) == code as usize {
                    tables.short[byte] = (symbol as u8, length);
                    byte += 1;
                }
                code += 1;
                rank += 1;
            }
            symbol += 1;
        }
        code <<= 1;
        length += 1;
    }
    tables
};

/// In bytes.
pub fn encoded_length(text: &[u8]) -> usize {
    let lengths = text.iter().map(|b| usize::from(LENGTHS[usize::from(*b)]));
    lengths.sum::<usize>().div_ceil(8)
}

pub fn encode(text: &[u8], out: &mut Vec<u8>) {
    // the lowest `count` bits have yet to be written
    let (mut bits, mut count) = (0u64, 0usize);
    for symbol in text.iter().map(|byte| usize::from(*byte)) {
        bits = (bits << LENGTHS[symbol]) | u64::from(TABLES.codes[symbol]);
        count += usize::from(LENGTHS[symbol]);
        if count >= 32 {
            count -= 32;
            out.extend_from_slice(&((bits >> count) as u32).to_be_bytes());
        }
    }
    let padded = (bits << (32 - count)) as u32 | (u32::MAX >> count);
    out.extend_from_slice(&padded.to_be_bytes()[..count.div_ceil(8)]);
}

/// Appends the text, which is at most 8/5 as long. `None` if the code is invalid.
pub fn decode(mut code: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // the highest `count` bits have yet to be decoded
    let (mut bits, mut count) = (0u64, 0u8);
    loop {
        while count < LONGEST
            && let Some(byte) = code.split_off_first()
        {
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        let (symbol, length) = first_symbol((bits >> 32) as u32);
        if length > count {
            let is_padding = count < 8 && bits.leading_ones() == u32::from(count);
            return is_padding.then_some(());
        }
        out.push(u8::try_from(symbol).ok()?);
        bits <<= length;
        count -= length;
    }
}

/// The symbol that these bits start with, and its length.
#[inline]
fn first_symbol(bits: u32) -> (u16, u8) {
    if let (symbol, length @ 1..) = TABLES.short[(bits >> 24) as usize] {
        return (u16::from(symbol), length);
    }
    let after = TABLES.sorted.partition_point(|(code, _)| *code <= bits);
    let (_, symbol) = TABLES.sorted[after - 1];
    (symbol, LENGTHS[usize::from(symbol)])
}
