package cursor

import (
	"maps"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// MoveTo sets the group's cursor.
func (c *Set) MoveTo(next uint64) { c.next = next }

// SetLastID sets the group's position as a stream ID.
func (c *Set) SetLastID(id proto.StreamID) { c.lastID = id }

// Reset puts all cursors at an offset. Excluded deployments stay excluded.
func (c *Set) Reset(next uint64) {
	c.next, c.deployments, c.behind = next, nil, 0
	for dep := range c.excludes {
		c.Ensure(dep).open = []Span{{next, order.Endless, c.lastID}}
	}
}

// Ensure returns the cursor of a deployment, and creates it if need be.
func (c *Set) Ensure(dep uint64) *Deployment {
	if c.deployments == nil {
		c.deployments = make(map[uint64]*Deployment)
	}
	if c.deployments[dep] == nil {
		c.deployments[dep] = &Deployment{}
	}
	return c.deployments[dep]
}

// setOpen replaces a deployment's spans.
func (c *Set) setOpen(d *Deployment, open []Span) {
	if d.Behind() {
		c.behind--
	}
	d.open = open
	if d.Behind() {
		c.behind++
	}
}

// Pass moves a deployment's cursor forward to an offset, and drops its spans below that.
func (c *Set) Pass(d *Deployment, next uint64) {
	open := d.open
	for len(open) > 0 && open[0].To <= next {
		open = open[1:]
	}
	if len(open) > 0 {
		open[0].From = max(open[0].From, next)
	} else {
		open, d.next = nil, max(d.next, next)
	}
	c.setOpen(d, open)
}

// SkipUpTo makes the messages with IDs up to id undeliverable in a deployment's spans.
func (c *Set) SkipUpTo(d *Deployment, id proto.StreamID) {
	for i := range d.open {
		if s := &d.open[i]; proto.Less(s.After, id) {
			s.After = id
		}
	}
}

// Pin keeps a deployment's messages below the group's cursor passed, should that move back.
func (c *Set) Pin(dep uint64) {
	d := c.Ensure(dep)
	d.next = max(d.next, c.next)
}

// Reopen makes s the only span of a deployment.
func (c *Set) Reopen(dep uint64, s Span) { c.setOpen(c.Ensure(dep), []Span{s}) }

// ReopenFrom adds a span with the deployment's passed messages from an offset on, as far as they follow its last span.
func (c *Set) ReopenFrom(dep, from uint64, after proto.StreamID) {
	d := c.Ensure(dep)
	if d.Skipped() {
		from = max(from, d.End())
	}
	if to := max(c.next, d.next); from < to {
		c.setOpen(d, append(d.open, Span{from, to, after}))
	}
}

// Delete deletes the cursors of some deployments.
func (c *Set) Delete(selected func(dep uint64) bool) {
	maps.DeleteFunc(c.deployments, func(dep uint64, _ *Deployment) bool { return selected(dep) })
	c.countBehind()
}

// DeleteRedundant deletes the cursors that have no span and are not beyond an offset.
func (c *Set) DeleteRedundant(upTo uint64) {
	maps.DeleteFunc(c.deployments, func(_ uint64, d *Deployment) bool { return !d.Skipped() && d.next <= upTo })
}

func (c *Set) countBehind() {
	c.behind = 0
	for _, d := range c.deployments {
		if d.Behind() {
			c.behind++
		}
	}
}

func hashes(names []string) map[uint64]bool {
	if len(names) == 0 {
		return nil
	}
	deps := make(map[uint64]bool, len(names))
	for _, name := range names {
		deps[proto.Deployment(name)] = true
	}
	return deps
}

// SetExcluded sets the result of Excluded. Exclude must have accepted the names.
func (c *Set) SetExcluded(names []string) { c.excludes = hashes(names) }

// spansMax is the maximum number of past exclusions of one deployment that still have undelivered messages.
const spansMax = 64

// Exclude begins a span at the group's cursor for each newly excluded deployment, and ends that of each which is no
// longer excluded. If that exceeds a limit, it changes nothing and returns the error.
func (c *Set) Exclude(names []string) errs.Code {
	wanted, total := hashes(names), len(c.deployments)
	for dep := range wanted {
		switch d := c.deployments[dep]; {
		case d == nil:
			total++
		case !d.excluded() && len(d.open) >= spansMax:
			return errs.Overloaded
		}
	}
	if total > limits.DeploymentsPerGroupMax {
		return errs.TooManyGroups
	}
	for dep := range wanted {
		if d := c.Ensure(dep); !d.excluded() {
			d.open, d.next = append(d.open, Span{max(c.next, d.next), order.Endless, c.lastID}), 0
		}
	}
	for dep, d := range c.deployments {
		if wanted[dep] || !d.excluded() {
			continue
		}
		if last := &d.open[len(d.open)-1]; last.From < c.next {
			last.To = c.next
		} else {
			d.next, d.open = last.From, d.open[:len(d.open)-1]
		}
	}
	c.countBehind()
	return errs.OK
}

// CopyFrom puts the cursors of an empty set where another's are, in a log in which each offset has moved.
func (c *Set) CopyFrom(source *Set, moved func(off uint64) uint64) {
	c.next, c.lastID = moved(source.next), source.lastID
	for dep, old := range source.deployments {
		d := c.Ensure(dep)
		d.next = moved(old.next)
		for _, s := range old.open {
			d.open = append(d.open, Span{moved(s.From), moved(s.To), s.After})
		}
	}
	c.countBehind()
}

// ReadDeployments decodes what AppendDeployments wrote.
func (c *Set) ReadDeployments(r *proto.Reader) {
	n := r.Count(10)
	for range n {
		d := c.Ensure(r.Uint64())
		d.next = r.Uvarint()
		for range r.Count(4) {
			s := ReadSpan(r)
			if s.From > s.To || d.Skipped() && s.From < d.End() {
				r.Fail()
				return
			}
			d.open = append(d.open, s)
		}
	}
	if len(c.deployments) != n {
		r.Fail()
	}
	c.countBehind()
}
