// Command timings reads the output of `go test -json`, prints what `go test` would, and appends the
// duration of each top-level test to a file. Lines that are not test events pass through.
//
//	go test -json ./... | timings FILE
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strings"
	"time"
)

// An event is a line of `go test -json`.
type event struct {
	Time                          time.Time
	Action, Package, Test, Output string
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: timings FILE")
	}
	times, err := os.OpenFile(os.Args[1], os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(filter(os.Stdin, os.Stdout, times), times.Close()); err != nil {
		log.Fatal(err)
	}
}

func filter(in io.Reader, out, times io.Writer) error {
	// held has each package's output, less that of the tests that have passed.
	held := map[string][]event{}
	// started has the time at which each test last began to run. The time that go test reports
	// leaves out parallel subtests.
	started := map[string]time.Time{}
	// flush prints what is held of a top-level test, or with "" of the whole package.
	flush := func(pkg, test string) {
		var rest []event
		for _, e := range held[pkg] {
			if top, _, _ := strings.Cut(e.Test, "/"); test == "" || top == test {
				fmt.Fprint(out, e.Output)
			} else {
				rest = append(rest, e)
			}
		}
		held[pkg] = rest
	}
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 64<<20)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil || e.Action == "" {
			fmt.Fprintln(out, lines.Text())
			continue
		}
		name := strings.TrimPrefix(e.Package, "tercet.dev/tercet/") + " " + e.Test
		switch e.Action {
		case "build-output":
			fmt.Fprint(out, e.Output)
		case "run", "cont":
			started[name] = e.Time
		case "output":
			if strings.HasPrefix(e.Output, "ok  \t") {
				fmt.Fprint(out, e.Output)
			} else if !strings.HasPrefix(e.Output, "=== ") {
				held[e.Package] = append(held[e.Package], e)
			}
		case "pass", "skip", "fail":
			if e.Action != "fail" {
				passed := func(line event) bool { return e.Test == "" || line.Test == e.Test }
				held[e.Package] = slices.DeleteFunc(held[e.Package], passed)
			}
			if e.Test == "" || e.Action == "fail" {
				flush(e.Package, e.Test)
			}
			if e.Test != "" && e.Action != "skip" && !strings.Contains(e.Test, "/") {
				fmt.Fprintf(times, "%7.1f s  %s\n", e.Time.Sub(started[name]).Seconds(), name)
			}
		}
	}
	for pkg := range held {
		flush(pkg, "")
	}
	return lines.Err()
}
