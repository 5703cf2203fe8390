//! The contents of a members file, which `docs/design/bootstrap.md` describes.

use ring::NodeRef;

const FIRST_LINE: &str = "kvnode members 1";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// A checksum of the settings that say which ring the node is meant for.
    pub(super) settings: u32,
    /// Whether the node has left its ring in good order.
    pub(super) has_left: bool,
    pub(super) members: Vec<NodeRef>,
}

impl Record {
    pub(super) fn encode(&self) -> String {
        let mut text = format!("{FIRST_LINE}\nsettings {:08x}\n", self.settings);
        text.extend(self.has_left.then_some("left\n"));
        text.extend(self.members.iter().map(|member| format!("member {} {}\n", member.id, member.addr)));
        text
    }

    /// Returns `None` for a damaged file. It skips the lines that a later release may add.
    pub(super) fn decode(text: &str) -> Option<Record> {
        let (mut lines, mut record) = (text.lines(), Record::default());
        if lines.next()? != FIRST_LINE {
            return None;
        }
        for line in lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["settings", checksum] => record.settings = u32::from_str_radix(checksum, 16).ok()?,
                ["left"] => record.has_left = true,
                ["member", id, addr] => {
                    record.members.push(NodeRef { id: id.parse().ok()?, addr: addr.parse().ok()? })
                }
                _ => {}
            }
        }
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::NodeId;

    /// A released file is never regenerated.
    const GOLDEN: &str = include_str!("version-1.txt");

    #[test]
    fn the_format_keeps_its_bytes() {
        let member = |id, addr: &str| NodeRef { id: NodeId(id), addr: addr.parse().expect("an address") };
        let members = vec![member(2, "10.2.1.4:14195"), member(0x0123_4567_89ab_cdef, "[fd00::5]:14196")];
        let record = Record { settings: 0x9d4f_0a61, has_left: true, members };
        assert_eq!(record.encode(), GOLDEN);
        assert_eq!(Record::decode(GOLDEN).as_ref(), Some(&record));
        assert_eq!(Record::decode(&format!("{GOLDEN}added later\n")), Some(record));
    }

    #[test]
    fn a_damaged_file_names_no_members() {
        for text in ["", "\0\0", &GOLDEN.replace("members 1", "members 2"), &GOLDEN.replace(":14196", ":")] {
            assert_eq!(Record::decode(text), None, "{text}");
        }
    }
}
