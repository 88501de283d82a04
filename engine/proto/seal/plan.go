package seal

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// A Plan is the Inner of a Converge: the steps that bring a topic to a version of its desired state.
type Plan struct {
	Mode Mode
	// Restored says that the cell has taken no message since it was restored, so that everything it
	// holds predates the steps.
	Restored bool
	// Deleted raises Record.Deleted.
	Deleted uint64
	Steps   []Step
}

// The flags of an encoded plan.
const (
	planRestored = 1 << iota
	planDeleted
)

// A Step is a management command. A cell applies it if its seal's Number is below Version.
type Step struct {
	Version uint64
	// Destructive steps are skipped unless the seal is Fenced or the cell Restored. They thus never
	// reach a message that was published after their request was answered.
	Destructive bool
	Command     []byte
	// Owed is set if the step creates a group that the cell has missed. It is the offset from which the
	// messages that have expired meanwhile count as lost.
	Owed *uint64
}

// The flags of an encoded step.
const (
	stepDestructive = 1 << iota
	stepOwed
)

// Encode returns the encoded plan.
func (p *Plan) Encode() []byte {
	b := codec.AppendBool([]byte{byte(p.Mode)}, p.Restored)
	if p.Deleted != 0 {
		b[1] |= planDeleted
		b = binary.AppendUvarint(b, p.Deleted)
	}
	for _, s := range p.Steps {
		b = codec.AppendBool(binary.AppendUvarint(b, s.Version), s.Destructive)
		if s.Owed != nil {
			b[len(b)-1] |= stepOwed
			b = binary.AppendUvarint(b, *s.Owed)
		}
		b = codec.AppendBytes(b, s.Command)
	}
	return b
}

// DecodePlan is the inverse of Plan.Encode. The commands alias b.
func DecodePlan(b []byte) (Plan, error) {
	r := codec.Reader{Rest: b}
	mode, flags := Mode(r.Byte()), r.Byte()
	if mode == Unversioned || mode > Open || flags > planRestored|planDeleted {
		r.Fail()
	}
	p := Plan{Mode: mode, Restored: flags&planRestored != 0}
	if flags&planDeleted != 0 {
		p.Deleted = r.Uvarint()
	}
	for len(r.Rest) > 0 {
		s, flags := Step{Version: r.Uvarint()}, r.Byte()
		if flags > stepDestructive|stepOwed {
			r.Fail()
		} else if flags&stepOwed != 0 {
			s.Owed = new(r.Uvarint())
		}
		s.Destructive, s.Command = flags&stepDestructive != 0, r.Bytes()
		p.Steps = append(p.Steps, s)
	}
	return p, r.Err()
}
