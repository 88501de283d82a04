package initcmd

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/internal/input/shell"
)

// addWorker adds the manifest and the steps of a worker that runs as command.
func (s *scaffold) addWorker(command ...string) {
	s.addManifest(render("worker-manifest"), "groups")
	s.Next = append(s.Next, shell.Line(append([]string{"tercet", "dev", "--"}, command...)...))
	s.deploy = render("worker-deploy", "$SOURCE", shell.Word(s.source), "$COMMAND", shell.Line(command...))
}

// addManifest adds a manifest with these entries. If the project has one without their list, the user has to add them.
func (s *scaffold) addManifest(entries, list string) {
	s.add(manifestFile, render("manifest-head", "$SOURCE", strconv.Quote(s.source), "$PREVIEW", s.samplePreview())+entries)
	old, err := s.project.read(manifestFile)
	has := func(key string) bool { return strings.Contains("\n"+string(old), "\n"+key+":") }
	if err != nil || has(list) {
		return
	}
	if rest, ok := strings.CutPrefix(entries, "topics:\n"); ok && has("topics") {
		topic, others, _ := strings.Cut(rest, "\n"+list+":")
		s.Edits = append(s.Edits, fmt.Sprintf("Add to the topics of %s, unless they include %s:\n\n%s", manifestFile, sampleTopic, topic))
		entries = list + ":" + others
	}
	s.Edits = append(s.Edits, fmt.Sprintf("Add to %s:\n\n%s", manifestFile, strings.TrimSpace(entries)))
}

// samplePreview returns a preview's name that differs between the repositories of a cluster.
func (s *scaffold) samplePreview() string { return shell.Word(s.source + "-pr-12") }

// addPushSteps adds the steps of an application that command serves at devURL.
func (s *scaffold) addPushSteps(devURL string, command ...string) {
	s.Next = append(s.Next, shell.Command("tercet dev --app %s", devURL)+" -- "+shell.Line(command...))
	s.deploy = render("push-deploy", "$SOURCE", shell.Word(s.source))
}

// completeSteps adds the first and the last command, which depend on where `tercet init` runs.
func (s *scaffold) completeSteps(dir string, nameServer bool) {
	if slices.ContainsFunc(s.Files, func(f file) bool { return f.library && f.Change == "kept" }) {
		s.Next = slices.Insert(s.Next, 0, "tercet init --update")
	}
	if dir != "." {
		s.Next = slices.Insert(s.Next, 0, shell.Line("cd", dir))
	}
	send := shell.Command("tercet send %s %s", s.topic, `{"id": 1}`)
	if nameServer {
		send += " --server http://127.0.0.1:7301"
	}
	s.Next = append(s.Next, send)
}

// fileList has one line for each file, and one for all of a library's modules that had the same change.
func (s *scaffold) fileList() string {
	var b strings.Builder
	listed := map[string]bool{}
	for _, f := range s.Files {
		line := f.Change + " " + f.Path
		if folder := f.libraryFolder(); folder != "" && f.Change != "removed" {
			line = f.Change + " files of the client library in " + folder
		}
		if f.Change == "kept" && !f.library {
			line += ", which differs; to get a new one, move it away and run tercet init again"
		}
		if !listed[line] {
			b.WriteString(line + "\n")
		}
		listed[line] = true
	}
	return b.String()
}

func (s *scaffold) text() string {
	var b strings.Builder
	b.WriteString(s.fileList())
	for _, edit := range s.Edits {
		fmt.Fprintf(&b, "\n%s\n", edit)
	}
	last := len(s.Next) - 1
	fmt.Fprintf(&b, `
Run the application with a local cluster:

  %s

Send it a message, in another terminal:

  %s

%s
To preview a branch, set TERCET_PREVIEW for both the application and apply. Use a name that no other repository has, such as %s.
`, strings.Join(s.Next[:last], "\n  "), s.Next[last], s.deploy, s.samplePreview())
	return b.String()
}
