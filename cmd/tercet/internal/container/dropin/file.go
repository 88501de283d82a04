package dropin

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"tercet.dev/tercet/internal/input/userfile"
)

// filesMax bounds the configuration files of one start, and so ends a cycle of includes.
const filesMax = 100

var lineEnds = strings.NewReplacer("\r\n", "\n", "\r", "\n")

// readFile applies a configuration file. It returns an error only if the file cannot be read.
func (p *parser) readFile(name string) error {
	var text []byte
	var err error
	switch p.files++; {
	case p.files == filesMax+1:
		return fmt.Errorf("more than %d files; does one include itself?", filesMax)
	case p.files > filesMax:
		return nil
	case name == "-":
		name = "stdin"
		text, err = userfile.ReadAll(name, os.Stdin)
	default:
		text, err = userfile.Read(name)
	}
	if errors.Is(err, syscall.EISDIR) {
		return fmt.Errorf("the configuration file %s is a directory\nhint: Docker creates one if the source of a mount is missing; check the path on the host", name)
	}
	if err != nil {
		return fmt.Errorf("the configuration file: %w", err)
	}
	p.applyText(name, string(text))
	return nil
}

func (p *parser) applyText(file, text string) {
	for i, line := range strings.Split(lineEnds.Replace(text), "\n") {
		line = strings.TrimLeft(line, " \t\v\f"+userfile.BOM) // files that were joined with cat have further marks
		if rest := userfile.Trim(line); rest == "" || rest[0] == '#' {
			continue
		}
		d := directive{name: strings.ToLower(line), file: file, line: i + 1}
		words, err := split(line)
		if err != nil {
			p.invalid.Wrap(d.label(), err)
			continue
		}
		d.name, d.values = strings.ToLower(words[0]), words[1:]
		p.apply(d)
	}
}

// include reads a file, or those that match a pattern. Valkey resolves a relative path in dir.
func (p *parser) include(pattern string) error {
	if !filepath.IsAbs(pattern) {
		pattern = filepath.Join(p.Dir, pattern)
	}
	names := []string{pattern}
	var err error
	if strings.ContainsAny(pattern, "*?[") {
		names, err = filepath.Glob(pattern)
	}
	for _, name := range names {
		err = errors.Join(err, p.readFile(name))
	}
	return err
}
