package insync

import "time"

const (
	// lagMax is how far a slow zone may be behind before publishes wait for it. With backlogMin and an election, the pause after
	// a second failure stays below 10 s.
	lagMax = 4 * time.Second
	// backlogMin lets a zone that has just left the in-sync set show what it can write.
	backlogMin = 8 << 20
)

// backlog limits how much of the log a slow zone may lack: what it has written in the last lagMax. That is also the
// pause if another node fails, because commits then need this one.
//
// The age of its oldest missing entry would be the wrong measure. A disk with a tenth of the load's bandwidth has
// 40 s of work when that age reaches 4 s, and publishes would stop for all of it.
type backlog struct {
	// history has the zone's positions in the log, from the last one that is older than lagMax.
	history []position
	notedAt time.Time
	// allowed is the current limit, which was set when the zone was at allowedAt. It is 0 before the first.
	allowed, allowedAt int64
}

type position struct {
	at    time.Time
	bytes int64
}

// note records the zone's position in the log.
func (b *backlog) note(now time.Time, bytes int64) {
	b.notedAt = now
	if len(b.history) == 0 || bytes > b.latest() {
		b.history = append(b.history, position{now, bytes})
	}
	for len(b.history) > 1 && now.Sub(b.history[1].at) >= lagMax {
		b.history = b.history[1:]
	}
}

func (b *backlog) latest() int64 { return b.history[len(b.history)-1].bytes }

// begun reports whether there is a note.
func (b *backlog) begun() bool { return len(b.history) > 0 }

// forgive makes the next backlog the limit, from which it falls again.
func (b *backlog) forgive() { b.allowed = 0 }

// advances reports whether the zone has written anything since the first note.
func (b *backlog) advances() bool { return len(b.history) > 1 }

// target returns the size of the backlog that the zone writes in lagMax. A shorter history is extrapolated, at most fourfold.
func (b *backlog) target() int64 {
	span := min(max(b.notedAt.Sub(b.history[0].at), lagMax/4), lagMax)
	return backlogMin + (b.latest()-b.history[0].bytes)*lagMax.Milliseconds()/span.Milliseconds()
}

// excess returns by how much a backlog exceeds the limit. When the target falls, the limit follows it at once down to about
// the present backlog. From there it falls by half of what the zone writes, so publishes slow down and do not stop.
func (b *backlog) excess(behind int64) int64 {
	if b.allowed == 0 {
		b.allowed, b.allowedAt = behind, b.latest()
	}
	b.allowed = max(min(b.allowed-(b.latest()-b.allowedAt)/2, behind+backlogMin), b.target())
	b.allowedAt = b.latest()
	return max(behind-b.allowed, 0)
}
