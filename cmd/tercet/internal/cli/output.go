package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"golang.org/x/term"

	"tercet.dev/tercet/internal/buildinfo"
)

// OutputFormat is the value of -o.
type OutputFormat string

// The values of -o.
const (
	OutputText OutputFormat = "text"
	OutputJSON OutputFormat = "json"
)

func (o *OutputFormat) String() string { return string(*o) }

// Type implements pflag.Value.
func (o *OutputFormat) Type() string { return "text|json" }

// Set implements pflag.Value.
func (o *OutputFormat) Set(s string) error {
	switch f := OutputFormat(s); f {
	case OutputText, OutputJSON:
		*o = f
		return nil
	}
	return fmt.Errorf("%q is neither text nor json", s)
}

// Print writes one value: as a line of JSON, or by the text function.
func (a *App) Print(value any, text func(io.Writer) error) error {
	if a.Output == OutputJSON {
		enc := json.NewEncoder(a.Out)
		enc.SetEscapeHTML(false)
		return enc.Encode(value)
	}
	return text(a.Out)
}

// Printf writes one value: as a line of JSON, or as formatted text.
func (a *App) Printf(value any, format string, args ...any) error {
	return a.Print(value, func(w io.Writer) error {
		_, err := fmt.Fprintf(w, format, args...)
		return err
	})
}

// IsTerminal reports whether one of an App's streams is a terminal.
func IsTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// Note writes one line for people to stderr.
func (a *App) Note(format string, args ...any) {
	a.notes.Lock()
	defer a.notes.Unlock()
	fmt.Fprintln(a.Err, a.Targeted(fmt.Sprintf(format, args...)))
}

// Table writes rows in aligned columns, the first row being the headings.
func Table(w io.Writer, rows [][]string) error {
	tw := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(tw, strings.Join(row, "\t"))
	}
	return tw.Flush()
}

// OrUnknown returns text if it is known, and a dash otherwise.
func OrUnknown(known bool, text string) string {
	if !known {
		return "-"
	}
	return text
}

// SizeText writes a size for people.
func SizeText(n int64) string {
	switch {
	case n >= 1<<30:
		return fmt.Sprintf("%.1f GiB", float64(n)/(1<<30))
	case n >= 1<<20:
		return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
	}
	return fmt.Sprintf("%d B", n)
}

// PrintVersion prints the version of the binary.
func (a *App) PrintVersion() error {
	b := buildinfo.Read(a.Version)
	return a.Printf(b, "tercet %s (%s, %s)\n", b.Version, b.Go, b.Platform)
}
