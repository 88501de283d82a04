// Package page writes a benchmark's report: as text, or as one HTML file that needs no other file and no script.
package page

import (
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/bench"
)

// A Page is a report. All its strings are text, also those from servers.
type Page struct {
	Title, Command, Version string
	At                      time.Time
	// Machine is the one that ran the command.
	Machine bench.Machine
	// Facts come before the tables, and Notes after them.
	Facts, Notes []string
	Tables       []Table
	// Charts are only in HTML.
	Charts []Chart
}

// A Table has the headings in its first row, and the names of the rows in its first column.
type Table [][]string

// Milliseconds formats microseconds.
func Milliseconds(micros int64) string {
	if micros < 10_000 {
		return fmt.Sprintf("%.2f", float64(micros)/1000)
	}
	return fmt.Sprintf("%.1f", float64(micros)/1000)
}

// BusyNote warns of other work on the machine.
func BusyNote(cpus float64) string {
	return fmt.Sprintf("Warning: this machine is busy. Other work took up to %.1f CPUs, so the figures are too low; repeat the run when it is idle.", cpus)
}

// Text writes the facts, the tables and the notes.
func (p Page) Text(w io.Writer) error {
	var b strings.Builder
	b.WriteString("\n" + strings.Join(p.Facts, "\n") + "\n\n")
	for _, t := range p.Tables {
		t.write(&b)
		b.WriteString("\n")
	}
	for _, note := range p.Notes {
		b.WriteString(note + "\n")
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// write aligns the names to the left and the figures to the right.
func (t Table) write(b *strings.Builder) {
	widths := make([]int, len(t[0]))
	for _, row := range t {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	for _, row := range t {
		fmt.Fprintf(b, "%-*s", widths[0], row[0])
		for i, cell := range row[1:] {
			fmt.Fprintf(b, "  %*s", widths[1+i], cell)
		}
		b.WriteString("\n")
	}
}
