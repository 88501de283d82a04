package main

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/errs"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// golden compares got with testdata/name.
func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *update {
		if err := os.MkdirAll(filepath.Dir(path), 0o777); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(got), 0o666); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("%s differs (go test -run %s -update rewrites it):\n--- got\n%s\n--- want\n%s", path, t.Name(), got, want)
	}
}

// visit calls f for every command that people can see, with its path below the root.
func visit(c *cobra.Command, path []string, f func(c *cobra.Command, path []string)) {
	f(c, path)
	for _, child := range c.Commands() {
		if child.IsAvailableCommand() && child.Name() != "help" {
			visit(child, append(path[:len(path):len(path)], child.Name()), f)
		}
	}
}

func TestHelpPages(t *testing.T) {
	a := newApp(nil, nil, nil, nil)
	visit(a.root(), nil, func(c *cobra.Command, path []string) {
		name := strings.Join(append([]string{"tercet"}, path...), "-")
		t.Run(name, func(t *testing.T) {
			code, out, stderr := invoke("", append(path[:len(path):len(path)], "--help")...)
			if code != 0 || stderr != "" {
				t.Fatalf("exit %d, stderr %q", code, stderr)
			}
			golden(t, "help/"+name+".txt", out)
			if c.Short == "" {
				t.Error("no short description")
			}
			if n := strings.Count(c.Example, "tercet "); n < 3 {
				t.Errorf("%d examples, want three", n)
			}
			for line := range strings.Lines(c.Example) {
				if !strings.HasPrefix(line, "  ") {
					t.Errorf("example %q is not indented", line)
				}
			}
		})
	})
}

func TestUsageErrors(t *testing.T) {
	for _, args := range [][]string{
		{"frobnicate"},
		{"version", "extra"},
		{"version", "--frobnicate"},
		{"version", "-o", "yaml"},
		{"version", "-o", "json", "--output=text"},
		{"backup", "restore", "dest", "--live", "--data", "d", "--id", "a", "--id", "b"},
		{"receive", "orders", "--group", "a", "--group", "b"},
		{"apply", "-f", "a.yaml", "-f", "b.yaml"},
		{"subscription", "create", "orders", "--group", "g"},
		{"subscription", "create", "orders", "--group", "g", "--url", "https://x.example.com", "--retry-after", "1500ms"},
	} {
		code, out, stderr := invoke("", args...)
		if code != cli.ExitUsage || out != "" || !strings.HasPrefix(stderr, "tercet: ") || !strings.Contains(stderr, "--help") {
			t.Errorf("%q: exit %d, stdout %q, stderr %q", args, code, out, stderr)
		}
	}
}

// Without a check of its arguments, a command would accept and ignore any.
func TestEveryCommandChecksItsArguments(t *testing.T) {
	visit(newApp(nil, nil, nil, nil).root(), nil, func(c *cobra.Command, _ []string) {
		if c.Args == nil {
			t.Error(c.CommandPath())
		}
	})
}

// TestHints: the commands that errors advise exist.
func TestHints(t *testing.T) {
	root := newApp(nil, nil, nil, nil).root()
	for _, code := range errs.Codes() {
		_, advised, ok := strings.Cut(code.Info().Hint, "tercet ")
		if !ok {
			continue
		}
		if _, rest, err := root.Find(strings.Fields(advised)); err != nil || len(rest) > 0 {
			t.Errorf("%s advises `tercet %s`, which is no command", code, advised)
		}
	}
}

// TestWrittenCommands: the commands in the manual and in the help pages exist, with the flags that stand there.
func TestWrittenCommands(t *testing.T) {
	root := newApp(nil, nil, nil, nil).root()
	texts := map[string]string{}
	visit(root, nil, func(c *cobra.Command, _ []string) { texts[c.CommandPath()+" --help"] = c.Example })
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "examples/*/*.md", "engine/feature/*.md"} {
		files, err := filepath.Glob("../../" + pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("%s: %d files, %v", pattern, len(files), err)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			texts[file] = string(text)
		}
	}
	command := regexp.MustCompile("(?m)(?:^ *|[`|(] *|[A-Z_]+=\\S+ )tercet ([a-z][^`|#\n]*(?:\\\\\n[^`|#\n]*)?)")
	flag := regexp.MustCompile(`(?:--server-arg )?--([a-z][a-z0-9-]*)`)
	found := 0
	for where, text := range texts {
		text = strings.ReplaceAll(text, " -- ", "\n") // what follows is another command
		for _, m := range command.FindAllStringSubmatch(text, -1) {
			line, _, _ := strings.Cut(m[1], "&&")
			if line == "help" {
				continue
			}
			cmd, rest, err := root.Find(strings.Fields(line))
			if err != nil || cmd == root || cmd.HasSubCommands() && len(rest) > 0 && regexp.MustCompile("^[a-z]+$").MatchString(rest[0]) {
				t.Errorf("%s: there is no `tercet %s`", where, line)
				continue
			}
			found++
			for _, f := range flag.FindAllStringSubmatch(line, -1) {
				if cmd.Flag(f[1]) == nil && f[1] != "help" && !strings.HasPrefix(f[0], "--server-arg ") {
					t.Errorf("%s: `tercet %s`: %s has no flag --%s", where, line, cmd.CommandPath(), f[1])
				}
			}
		}
	}
	if found < 300 {
		t.Errorf("only %d commands were found", found)
	}
}

// TestExitCodes fixes the exit code of every code of the catalogue: scripts branch on them.
func TestExitCodes(t *testing.T) {
	var b strings.Builder
	for _, c := range errs.Codes() {
		code := cli.ExitCode(errs.Of(c))
		if c.Info().Outcome == errs.Unknown && code != cli.ExitOutcomeUnknown {
			t.Errorf("%s: outcome unknown exits with %d", c, code)
		}
		b.WriteString(c.String() + " " + string(rune('0'+code)) + "\n")
	}
	golden(t, "exit-codes.txt", b.String())
}

func TestSuggestions(t *testing.T) {
	for line, want := range map[string]string{
		"publish orders": "did you mean send?", "receivee orders": "did you mean receive?", "cluster stat": "did you mean status?",
		"send": "usage: tercet send TOPIC [MESSAGE]",
	} {
		if code, _, stderr := invoke("", strings.Fields(line)...); code != cli.ExitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, %s", line, code, stderr)
		}
	}
}
