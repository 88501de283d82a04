package backupcmd

import (
	"fmt"
	"strings"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

const barWidth = 30

type bar struct {
	out         cli.Progress
	verb        string
	start       time.Time
	done, total int64
	startDone   int64 // done at start
}

func newBar(a *cli.App, verb string) *bar {
	return &bar{out: cli.NewProgress(a.Err), verb: verb, start: time.Now()}
}

func (b *bar) update(done, total int64) {
	if b.total == 0 || done < b.done { // a phase begins
		b.start, b.startDone = time.Now(), done
	}
	b.done, b.total = done, total
	if b.out.Due() {
		b.draw(false)
	}
}

func (b *bar) end() {
	if b.total > 0 {
		b.draw(true)
	}
	b.done, b.total = 0, 0
}

func (b *bar) draw(keep bool) {
	filled := int(barWidth * b.done / b.total)
	line := fmt.Sprintf("%s [%s%s] %3d%%  %s of %s  %s/s", b.verb, strings.Repeat("#", filled), strings.Repeat(".", barWidth-filled),
		100*b.done/b.total, cli.SizeText(b.done), cli.SizeText(b.total), cli.SizeText(int64(float64(b.done-b.startDone)/max(time.Since(b.start).Seconds(), 0.001))))
	b.out.Draw(line, keep)
}
