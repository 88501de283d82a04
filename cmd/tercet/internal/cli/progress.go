package cli

import (
	"fmt"
	"io"
	"time"
)

// Progress shows a progress line: redrawn in place on a terminal, and as a new line every five seconds elsewhere.
type Progress struct {
	w        io.Writer
	terminal bool
	drawn    time.Time
}

// NewProgress returns a Progress that writes to w.
func NewProgress(w io.Writer) Progress {
	return Progress{w: w, terminal: IsTerminal(w), drawn: time.Now()}
}

// Due reports whether it is time to draw the line again.
func (p *Progress) Due() bool {
	since := time.Since(p.drawn)
	return since > 5*time.Second || p.terminal && since > 100*time.Millisecond
}

// Draw writes the line. On a terminal the next line replaces it, unless keep is set.
func (p *Progress) Draw(line string, keep bool) {
	p.drawn = time.Now()
	p.write(line, keep)
}

// Note writes a line that stays, without delaying the next progress line.
func (p *Progress) Note(line string) { p.write(line, true) }

func (p *Progress) write(line string, keep bool) {
	if p.terminal {
		line = "\r\x1b[K" + line
	}
	if keep || !p.terminal {
		line += "\n"
	}
	fmt.Fprint(p.w, line)
}
