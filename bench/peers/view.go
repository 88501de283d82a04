package main

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/term"

	"tercet.dev/tercet/bench"
)

// view prints a run's progress: one line per measurement and, on a terminal, a live status line below them.
type view struct {
	mu       sync.Mutex
	out      io.Writer
	terminal bool
	started  time.Time
	at       string // name of the current workload
	shown    time.Time
	last     int64
	lines    int // number of workloads finished
	all      int
}

func newView(out *os.File) *view {
	return &view{out: out, terminal: term.IsTerminal(int(out.Fd())), started: time.Now()}
}

// clear erases the terminal's status line. The caller holds mu.
func (v *view) clear() {
	if v.terminal {
		fmt.Fprint(v.out, "\r\x1b[K")
	}
}

func (v *view) show(rest string) {
	if !v.terminal {
		return
	}
	const width = 20
	full := width * v.lines / max(v.all, 1)
	bar := strings.Repeat("█", full) + strings.Repeat("·", width-full)
	fmt.Fprintf(v.out, "\r\x1b[K%s %s %s %s", time.Since(v.started).Round(time.Second), bar, v.at, rest)
}

func (v *view) note(format string, args ...any) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.clear()
	fmt.Fprintf(v.out, format+"\n", args...)
	v.show("")
}

// line prints the heading of workload i of n, and resets the progress display.
func (v *view) line(i, n int, l line) {
	v.note("\n%s %s: %s", time.Since(v.started).Round(time.Second), l.Name, l.Title)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.lines, v.all, v.at, v.last, v.shown = i, n, l.Name, 0, time.Now()
}

// progress implements bench.Hooks.Progress.
func (v *view) progress(published, acknowledged int64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := published + acknowledged
	rate := float64(now-v.last) / max(0.001, time.Since(v.shown).Seconds())
	v.last, v.shown = now, time.Now()
	if rate >= 0 {
		v.show(fmt.Sprintf("%s messages, %s a second", bench.FormatCount(float64(now)), bench.FormatCount(rate)))
	}
}

func (v *view) measured(m *measurement, took time.Duration) {
	v.mu.Lock()
	v.last = 0
	v.mu.Unlock()
	text := m.Error
	if text == "" {
		text = fmt.Sprintf("%9s/s  p50 %7.2f p99 %7.2f ms  CPU µs/msg: servers %6.1f client %5.1f  other work %.2f CPUs",
			rateText(m.Rate), millis(m.P50), millis(m.P99), m.ServerMicros, m.ClientMicros, m.LostCores)
	}
	if len(m.Failed) > 0 {
		text += fmt.Sprintf("  failed %v", m.Failed)
	}
	v.note("  %-26s %4.1f s %s", m.Contender, took.Seconds(), text)
}

func millis(us int64) float64 { return float64(us) / 1000 }

// syncDisk waits until the page cache has been written.
func syncDisk() { syscall.Sync() }
