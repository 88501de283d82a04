//go:build !portable

package cost

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"
)

// recordFile is a table with a header line, a row for each scenario and a column for each counter.
const recordFile = "testdata/counts.txt"

type cell struct{ scenario, counter string }

func readRecord(t *testing.T) map[cell]int {
	text, err := os.ReadFile(recordFile)
	if err != nil {
		t.Fatal(err)
	}
	header, rows, _ := strings.Cut(string(text), "\n")
	columns := strings.Fields(header)
	record := map[cell]int{}
	for row := range strings.Lines(rows) {
		fields := strings.Fields(row)
		if len(fields) != len(columns) {
			t.Fatalf("%s: %q does not have %d columns", recordFile, row, len(columns))
		}
		for i := 1; i < len(fields); i++ {
			if record[cell{fields[0], columns[i]}], err = strconv.Atoi(fields[i]); err != nil {
				t.Fatalf("%s: %v", recordFile, err)
			}
		}
	}
	return record
}

func writeRecord(t *testing.T, record map[cell]int) {
	var counters []string
	for _, src := range sources {
		counters = append(counters, src.counters...)
	}
	var text bytes.Buffer
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "scenario\t%s\n", strings.Join(counters, "\t"))
	for _, s := range scenarios {
		fmt.Fprint(table, s.name)
		for _, counter := range counters {
			count, ok := record[cell{s.name, counter}]
			if !ok {
				t.Fatalf("%s is unchanged: %s of %s was not measured", recordFile, counter, s.name)
			}
			fmt.Fprintf(table, "\t%d", count)
		}
		fmt.Fprintln(table)
	}
	table.Flush()
	if err := os.WriteFile(recordFile, text.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
}
