package initcmd

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/project/vercel"
	"tercet.dev/tercet/internal/input/userfile"
)

const vercelFile = "vercel.json"

// findTriggers returns the project's triggers. A project that is new to Tercet gets a copy of those in its vercel.json.
func (s *scaffold) findTriggers() ([]vercel.Consumer, error) {
	p, name := s.project, triggersFile
	if !p.has(name) {
		name = vercelFile
	}
	if !p.has(name) {
		return nil, nil
	}
	data, err := p.read(name)
	if err != nil {
		return nil, err
	}
	consumers, err := vercel.Parse(data, os.DirFS(p.dir))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	for _, ignored := range vercel.Ignored(data) {
		s.Edits = append(s.Edits, name+": "+ignored)
	}
	// While the manifest reads vercel.json, a copy would give development other triggers than production.
	if name == triggersFile || len(consumers) == 0 || p.manifestReadsVercelFile() {
		return consumers, nil
	}
	// The first pattern that matches a file applies, so all are copied, in their order.
	var config struct {
		Functions json.RawMessage `json:"functions"`
	}
	if err := json.Unmarshal(data, &config); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	data, err = json.MarshalIndent(config, "", "  ")
	s.add(triggersFile, string(data)+"\n")
	s.Edits = append(s.Edits, fmt.Sprintf("%s starts as a copy of the functions in %s.", triggersFile, vercelFile))
	return consumers, err
}

func (p project) manifestReadsVercelFile() bool {
	return regexp.MustCompile(`(?m)^[^#\n]*\bvercel\.json`).MatchString(p.text(manifestFile))
}

// vercelTriggers returns the lines of Vercel's configuration that have triggers, by file. It searches the text, since vercel.ts is a program.
func (p project) vercelTriggers() (places []string) {
	for _, name := range []string{vercelFile, "vercel.ts", "vercel.toml"} {
		data := []byte(p.text(name))
		found := regexp.MustCompile(`queue/v\d`).FindAllIndex(data, -1)
		if found == nil && name == "vercel.ts" { // it may import them
			found = regexp.MustCompile(`experimentalTriggers|\btriggers\b`).FindAllIndex(data, -1)
		}
		var lines []string
		for _, at := range found {
			lines = append(lines, fmt.Sprint(userfile.LineAt(data, at[0])))
		}
		if lines != nil {
			places = append(places, name+":"+strings.Join(lines, ","))
		}
	}
	return places
}

// adviseOnTriggers says which triggers would keep pushes from an application on Vercel.
func (s *scaffold) adviseOnTriggers() {
	places := s.project.vercelTriggers()
	if places == nil {
		return
	}
	advice := fmt.Sprintf("Move the queue triggers (experimentalTriggers) out of %s, so that only %s has them, under the same paths.\n"+
		"Vercel removes the public URL of a route that has one, so no push would reach it there.", strings.Join(places, " and "), triggersFile)
	if s.project.manifestReadsVercelFile() {
		advice += fmt.Sprintf(" Then write `file: %s` in %s.", triggersFile, manifestFile)
	}
	s.Edits = append(s.Edits, advice)
}
