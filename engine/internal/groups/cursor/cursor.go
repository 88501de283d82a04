// Package cursor has the positions of a consumer group in its topic's log.
//
// A group has one cursor for the receives that name no deployment, and one for each deployment that was received
// from. A message is passed once either has gone beyond it. While a deployment is excluded, the group's cursor skips
// its messages. They form a span, which only the deployment's own cursor passes.
//
// The package knows offsets, but not which messages were delivered. move.go has all that changes a cursor.
package cursor

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// Set holds the cursors of one group. The zero value is at the start of the log.
type Set struct {
	next        uint64
	lastID      proto.StreamID
	deployments map[uint64]*Deployment
	// excludes is derived from the group's settings, and behind from deployments.
	excludes map[uint64]bool
	behind   int
}

// A Deployment is the cursor of one deployment.
type Deployment struct {
	next uint64
	// open is sorted and disjoint. The deployment's messages in it are undelivered wherever the cursors are. The last
	// span ends at order.Endless while the exclusion lasts.
	open []Span
}

// A Span is a range of offsets that the group's cursor has skipped.
type Span struct {
	From, To uint64
	// After is the group's last ID when the span began. Messages with IDs up to it are not delivered.
	After proto.StreamID
}

// Append appends the stored form.
func (s Span) Append(b []byte) []byte {
	return proto.AppendStreamID(binary.AppendUvarint(binary.AppendUvarint(b, s.From), s.To), s.After)
}

// ReadSpan decodes what Span.Append wrote.
func ReadSpan(r *proto.Reader) Span { return Span{r.Uvarint(), r.Uvarint(), r.StreamID()} }

// Skipped reports whether the deployment has a span.
func (d *Deployment) Skipped() bool { return len(d.open) > 0 }

// End returns the end of the last span. There must be one.
func (d *Deployment) End() uint64 { return d.open[len(d.open)-1].To }

func (d *Deployment) excluded() bool { return d.Skipped() && d.End() == order.Endless }

// Behind reports whether the deployment is no longer excluded, but still has a span below the group's cursor.
func (d *Deployment) Behind() bool { return d.Skipped() && !d.excluded() }

// Keeps reports whether an offset is in one of the spans.
func (d *Deployment) Keeps(off uint64) bool {
	for i := range d.open {
		if s := &d.open[i]; off < s.To {
			return off >= s.From
		}
	}
	return false
}

// reach returns the offset from which the deployment's cursor has examined nothing.
func (d *Deployment) reach() uint64 {
	if d.excluded() {
		return max(d.next, d.open[len(d.open)-1].From)
	}
	return d.next
}

// Next returns the group's cursor: the first offset that it has not examined.
func (c *Set) Next() uint64 { return c.next }

// LastID returns the group's position as a stream ID. XGROUP SETID can put it ahead of Next.
func (c *Set) LastID() proto.StreamID { return c.lastID }

// Deployments returns the deployments' cursors by the hash of their names.
func (c *Set) Deployments() map[uint64]*Deployment { return c.deployments }

// Behind counts the deployments for which Deployment.Behind holds.
func (c *Set) Behind() int { return c.behind }

// Excluded reports whether receives without a deployment skip the messages of dep.
func (c *Set) Excluded(dep uint64) bool { return dep != 0 && c.excludes != nil && c.excludes[dep] }

// Passed reports whether a cursor has passed the message at off, which belongs to dep.
func (c *Set) Passed(off, dep uint64) bool {
	if dep == 0 {
		return off < c.next
	}
	return c.passedFor(off, dep)
}

func (c *Set) passedFor(off, dep uint64) bool {
	d := c.deployments[dep]
	if d == nil {
		return off < c.next
	}
	return !d.Keeps(off) && (off < c.next || off < d.next || d.excluded())
}

// Unread returns the first range of offsets from off on in which no cursor has passed the messages of dep. Only those
// with a stream ID above after are deliverable.
func (c *Set) Unread(dep, off uint64) (from, to uint64, after proto.StreamID) {
	if d := c.deployments[dep]; d != nil {
		for i := range d.open {
			if s := &d.open[i]; off < s.To {
				return max(off, s.From), s.To, s.After
			}
		}
		off = max(off, d.next)
	}
	return max(off, c.next), order.Endless, c.lastID
}

// Reaches reports whether message i of b, which no cursor has passed, has a stream ID that makes it deliverable.
func (c *Set) Reaches(b *block.Block, i uint32) bool {
	_, _, after := c.Unread(b.Dep(i), b.Base+uint64(i))
	return proto.Less(after, b.StreamOf(i))
}

// Skips returns how many messages, from message i of b on, a receive without a deployment skips: those of an excluded
// deployment, or those that their deployment's cursor has passed.
func (c *Set) Skips(b *block.Block, i uint32) uint32 {
	if c.excludes == nil && c.deployments == nil {
		return 0
	}
	dep := b.Dep(i)
	if dep == 0 {
		return 0
	}
	end := b.DepEnd(i)
	if c.Excluded(dep) {
		return end - i
	}
	if d := c.deployments[dep]; d != nil && b.Base+uint64(i) < d.next {
		return uint32(min(uint64(end), d.next-b.Base)) - i
	}
	return 0
}

// Nearest returns the lowest offset at which a message may not have been passed.
func (c *Set) Nearest() uint64 {
	low := c.next
	for _, d := range c.deployments {
		if d.Skipped() {
			low = min(low, d.open[0].From)
		}
	}
	return low
}

// Furthest returns the highest offset that a cursor has reached.
func (c *Set) Furthest() uint64 {
	reach := c.next
	for _, d := range c.deployments {
		reach = max(reach, d.reach())
	}
	return reach
}

// FurthestOf is Furthest for the cursors that pass the messages of dep.
func (c *Set) FurthestOf(dep uint64) uint64 {
	if d := c.deployments[dep]; d != nil {
		return max(c.next, d.reach())
	}
	return c.next
}

// AppendDeployments appends the stored form of the deployments' cursors.
func (c *Set) AppendDeployments(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(c.deployments)))
	for _, dep := range order.SortedKeys(c.deployments) {
		d := c.deployments[dep]
		b = binary.AppendUvarint(binary.LittleEndian.AppendUint64(b, dep), d.next)
		b = binary.AppendUvarint(b, uint64(len(d.open)))
		for _, s := range d.open {
			b = s.Append(b)
		}
	}
	return b
}
