package backupcmd

import (
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/term"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

const barWidth = 30

// bar shows progress on stderr: redrawn in place on a terminal, and as a line every five seconds elsewhere.
type bar struct {
	app          *cli.App
	verb         string
	terminal     bool
	start, drawn time.Time
	done, total  int64
	startDone    int64 // done at start
}

func newBar(a *cli.App, verb string) *bar {
	f, ok := a.Err.(*os.File)
	now := time.Now()
	return &bar{app: a, verb: verb, terminal: ok && term.IsTerminal(int(f.Fd())), start: now, drawn: now}
}

func (b *bar) update(done, total int64) {
	if b.total == 0 || done < b.done { // a phase begins
		b.start, b.startDone = time.Now(), done
	}
	b.done, b.total = done, total
	if since := time.Since(b.drawn); since > 5*time.Second || b.terminal && since > 100*time.Millisecond {
		b.draw(!b.terminal)
	}
}

func (b *bar) end() {
	if b.total > 0 {
		b.draw(true)
	}
	b.done, b.total = 0, 0
}

func (b *bar) draw(newline bool) {
	b.drawn = time.Now()
	filled := int(barWidth * b.done / b.total)
	line := fmt.Sprintf("%s [%s%s] %3d%%  %s of %s  %s/s", b.verb, strings.Repeat("#", filled), strings.Repeat(".", barWidth-filled),
		100*b.done/b.total, cli.SizeText(b.done), cli.SizeText(b.total), cli.SizeText(int64(float64(b.done-b.startDone)/max(time.Since(b.start).Seconds(), 0.001))))
	if b.terminal {
		line = "\r\x1b[K" + line
	}
	if newline {
		line += "\n"
	}
	fmt.Fprint(b.app.Err, line)
}
