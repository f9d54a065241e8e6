//! Linux 6.1 refuses a program whose deepest chain of calls has more than 512 bytes of stack, with each frame rounded up to 32
//! (`check_max_stack_depth`, kernel/bpf/verifier.c). All kernels refuse a chain of more than 8 frames.
//! The test keeps room for the next change, and for another compiler.

use std::collections::{BTreeMap, BTreeSet};

use aya_obj::Object;
use aya_obj::generated::bpf_insn;

use super::OBJECT;

const LIMIT: u32 = 512;
const SPARE: u32 = 64;
const MAX_FRAMES: usize = 7;
const FRAME_POINTER: u8 = 10;

/// Operation codes, and the source registers that mark references to functions (RFC 9669).
const MOVE_REGISTER: u8 = 0xbf;
const ADD_CONSTANT: u8 = 0x07;
const CALL: (u8, u8) = (0x85, 1);
const LOAD_FUNCTION: (u8, u8) = (0x18, 4);

/// The start of the function that an instruction calls, or passes to a helper.
fn callee(at: usize, instruction: &bpf_insn) -> Option<usize> {
    let is_reference = [CALL, LOAD_FUNCTION].contains(&(instruction.code, instruction.src_reg()));
    is_reference.then(|| (at + 1).strict_add_signed(instruction.imm as isize))
}

/// The lowest address that a function uses directly, or computes from the frame pointer.
fn frame(function: &[bpf_insn]) -> u32 {
    let (mut lowest, mut copies) = (-1, [false; 16]);
    for instruction in function {
        let (to, from) = (instruction.dst_reg(), instruction.src_reg());
        let is_copy = &mut copies[usize::from(to)];
        match instruction.code {
            MOVE_REGISTER => *is_copy = from == FRAME_POINTER,
            ADD_CONSTANT if std::mem::take(is_copy) => lowest = lowest.min(instruction.imm),
            _ if to == FRAME_POINTER || from == FRAME_POINTER => lowest = lowest.min(instruction.off.into()),
            _ => {}
        }
    }
    lowest.unsigned_abs()
}

/// The calls of a program, by their places.
type Calls = BTreeMap<usize, usize>;

/// The frames of the chain of calls that has the greatest weight.
fn heaviest<W: Ord>(program: &[bpf_insn], weight: impl Fn(&[u32]) -> W) -> Vec<u32> {
    let calls: Calls =
        program.iter().enumerate().filter_map(|(at, it)| Some((at, callee(at, it)?))).collect();
    let starts = Vec::from_iter(BTreeSet::from_iter(calls.values().copied().chain([0, program.len()])));
    let mut chains = BTreeMap::<usize, Vec<u32>>::new();
    // Each round makes the chains longer by a frame at least.
    for function in (0..=MAX_FRAMES).flat_map(|_| starts.windows(2)).map(|ends| ends[0]..ends[1]) {
        let below = calls.range(function.clone()).filter_map(|(_, to)| chains.get(to));
        let below = below.max_by_key(|chain| weight(chain)).cloned().unwrap_or_default();
        chains.insert(function.start, [vec![frame(&program[function])], below].concat());
    }
    chains[&0].clone()
}

fn total(frames: &[u32]) -> u32 {
    frames.iter().map(|frame| frame.next_multiple_of(32)).sum()
}

#[test]
fn each_program_leaves_stack_free_on_the_oldest_kernel() {
    let mut object = Object::parse(OBJECT).unwrap();
    object.relocate_calls(&object.functions.keys().map(|(section, _)| *section).collect()).unwrap();
    let mut most = 0;
    for (name, program) in &object.programs {
        let instructions = &object.functions[&program.function_key()].instructions;
        let longest = heaviest(instructions, <[u32]>::len);
        assert!(longest.len() <= MAX_FRAMES, "{name} has too many frames: {longest:?}");
        let frames = heaviest(instructions, total);
        assert!(total(&frames) <= LIMIT - SPARE, "{name} has frames of {frames:?} bytes");
        most = most.max(total(&frames));
    }
    assert!(most > LIMIT / 2, "the calls were not followed");
}
