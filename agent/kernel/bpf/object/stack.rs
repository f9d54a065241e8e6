//! Linux 6.1 refuses a program whose deepest chain of calls has more than 512 bytes of stack, with each frame rounded up to 32
//! (`check_max_stack_depth`, kernel/bpf/verifier.c). The test keeps room for the next change, and for another compiler.

use aya_obj::Object;
use aya_obj::generated::bpf_insn;

use super::OBJECT;

const LIMIT: u32 = 512;
const SPARE: u32 = 64;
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

/// The frames of the deepest chain of calls from the function at `start`.
fn deepest(program: &[bpf_insn], start: usize) -> Vec<u32> {
    let calls = || program.iter().enumerate().filter_map(|(at, it)| Some((at, callee(at, it)?)));
    let end = calls().map(|(_, to)| to).filter(|to| *to > start).min().unwrap_or(program.len());
    let chains = calls().filter(|(at, _)| (start..end).contains(at)).map(|(_, to)| deepest(program, to));
    [vec![frame(&program[start..end])], chains.max_by_key(|chain| total(chain)).unwrap_or_default()].concat()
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
        let frames = deepest(&object.functions[&program.function_key()].instructions, 0);
        assert!(total(&frames) <= LIMIT - SPARE, "{name} has frames of {frames:?} bytes");
        most = most.max(total(&frames));
    }
    assert!(most > LIMIT / 2, "the calls were not followed");
}
