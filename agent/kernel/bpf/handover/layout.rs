//! Reads structs in the layout of another version, see [`overlay_abi::layout`].

use anyhow::Result;
use aya::Pod;
use aya::maps::{Array, Map, MapData};
use overlay_abi::flow_table::FlowTable;
use overlay_abi::layout::{Described, Field};
use overlay_abi::services::{Affinity, AffinityKey, Backend, Flow, FlowKey, FragmentKey, FragmentPorts};

use crate::bpf::pod;

/// The name of a struct, and the names and sizes of its fields.
type Struct = (&'static str, &'static [(&'static str, usize)]);

/// The fields of all structs that a handover reads.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Layout(Vec<Field>);

const fn describe<T: Described>() -> Struct {
    (T::NAME, T::FIELDS)
}

impl Layout {
    /// The layout of this build.
    pub(super) fn own() -> Self {
        Self::of(&[
            describe::<FlowKey>(),
            describe::<Flow>(),
            describe::<Backend>(),
            describe::<AffinityKey>(),
            describe::<Affinity>(),
            describe::<FlowTable>(),
            describe::<FragmentKey>(),
            describe::<FragmentPorts>(),
        ])
    }

    fn of(structs: &[Struct]) -> Self {
        let mut all = Vec::new();
        for (parent, fields) in structs {
            let mut offset = 0;
            for (name, size) in *fields {
                let size = *size as u32;
                all.push(Field { parent: padded(parent), name: padded(name), offset, size });
                offset += size;
            }
        }
        Self(all)
    }

    /// Reads the map LAYOUT. `None` if no agent has finished writing it.
    pub(super) fn read(map: MapData) -> Result<Option<Self>> {
        let array: Array<_, Field> = Array::try_from(Map::Array(map))?;
        let fields = array.iter().take_while(|field| !matches!(field, Ok(Field { size: 0, .. })));
        let fields: Vec<_> = fields.collect::<Result<_, _>>()?;
        Ok((!fields.is_empty()).then_some(Self(fields)))
    }

    /// Writes the map LAYOUT, the first element last.
    pub(super) fn write(&self, map: MapData) -> Result<()> {
        let mut array: Array<_, Field> = Array::try_from(Map::Array(map))?;
        for (index, field) in self.0.iter().enumerate().rev() {
            array.set(index.try_into()?, field, 0)?;
        }
        Ok(())
    }

    /// Whether `T` is laid out as in this build.
    pub(super) fn has_own<T: Described>(&self) -> bool {
        self.0.iter().filter(|field| field.parent == padded(T::NAME)).eq(&Self::of(&[describe::<T>()]).0)
    }

    /// The field with the same name and size.
    fn find(&self, other: &Field) -> Option<&Field> {
        self.0.iter().find(|field| Field { offset: other.offset, ..**field } == *other)
    }

    /// Returns a function that makes a `T` from bytes in this layout.
    pub(super) fn reader<T: Described + Pod + Default>(&self) -> impl Fn(&[u8]) -> T + use<T> {
        let range = |field: &Field| field.offset as usize..field.offset as usize + field.size as usize;
        let own = Self::of(&[describe::<T>()]).0;
        let moves: Vec<_> = own.iter().filter_map(|own| Some((range(self.find(own)?), range(own)))).collect();
        move |bytes| {
            let mut value = T::default();
            for (from, to) in &moves {
                if let Some(field) = bytes.get(from.clone()) {
                    pod::bytes_mut(&mut value)[to.clone()].copy_from_slice(field);
                }
            }
            value
        }
    }
}

fn padded(name: &str) -> [u8; 32] {
    std::array::from_fn(|index| name.as_bytes().get(index).copied().unwrap_or(0))
}
