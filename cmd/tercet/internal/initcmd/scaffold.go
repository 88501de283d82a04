package initcmd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"tercet.dev/tercet/internal/app/vercel"
)

const (
	manifestFile = "tercet.yaml"
	vercelFile   = "vercel.json"
	// ownTriggersFile takes the sample trigger if the project's vercel.json has none, so that it stays as it is.
	ownTriggersFile = "tercet.triggers.json"
	helperModule    = "lib/tercet"
	sampleRoute     = "api/queues/process-order"
)

// A scaffold is what a project needs to use Tercet.
type scaffold struct {
	Files []file `json:"files"`
	// Edits are the changes that the user has to make to existing files.
	Edits []string `json:"edits,omitempty"`
	// Next are the commands that lead to a handled message.
	Next []string `json:"next"`

	triggers, topic string
}

type file struct {
	Path string `json:"path"`
	// Change is created, unchanged, or kept for an existing file with other content.
	Change string `json:"change"`

	content string
}

func (s *scaffold) add(path, content string) {
	s.Files = append(s.Files, file{Path: path, content: content})
}

// plan decides on the files. It writes nothing.
func plan(p *project) (*scaffold, error) {
	s := &scaffold{topic: "orders"}
	s.add(p.codeFile(helperModule), p.translate(render("helper")))
	consumers, err := s.findTriggers(p)
	if err != nil {
		return nil, err
	}
	if len(consumers) == 0 {
		s.addSample(p)
	} else {
		s.topic = strings.Replace(consumers[0].Topic, "*", "test", 1)
	}
	retryMax := int64(3600)
	for _, c := range consumers {
		if c.RetryAfterSeconds != nil {
			retryMax = max(retryMax, *c.RetryAfterSeconds)
		}
	}
	s.add(manifestFile, render("manifest", "$SOURCE", strconv.Quote(p.source()), "$TRIGGERS", s.triggers, "$RETRYMAX", fmt.Sprint(retryMax)))
	for _, name := range sdkUsers(p) {
		s.Edits = append(s.Edits, fmt.Sprintf("In %s, use the functions of %s instead of @vercel/queue, "+
			"which verifies no signature and knows no preview.", name, p.codeFile(helperModule)))
	}
	return s, nil
}

// findTriggers sets s.triggers to the file that has the project's triggers, or that will get the sample.
func (s *scaffold) findTriggers(p *project) ([]vercel.Consumer, error) {
	for _, s.triggers = range []string{vercelFile, ownTriggersFile} {
		if !p.has(s.triggers) {
			break
		}
		data, err := p.read(s.triggers)
		if err != nil {
			return nil, err
		}
		consumers, err := vercel.Parse(data, os.DirFS(p.dir))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.triggers, err)
		}
		for _, ignored := range vercel.Ignored(data) {
			s.Edits = append(s.Edits, s.triggers+": "+ignored)
		}
		if len(consumers) > 0 {
			return consumers, nil
		}
	}
	return nil, nil
}

// addSample adds a route and its trigger.
func (s *scaffold) addSample(p *project) {
	module, callback, export := sampleRoute, "handleNodeCallback", "const processOrder ="
	pages := p.next && p.has(p.root+"pages") && !p.has(p.root+"app")
	if pages {
		module, export = "pages/"+sampleRoute, "default"
	} else if p.next {
		module, callback, export = "app/"+sampleRoute+"/route", "handleCallback", "const POST ="
	}
	helper := p.importPath(strings.Repeat("../", strings.Count(module, "/")) + helperModule)
	config := ""
	if pages {
		config = render("pages-config")
	}
	route := render("route", "$HELPER", helper, "$CALLBACK", callback, "$EXPORT", export, "$CONFIG", config)
	s.add(p.codeFile(module), p.translate(route))
	s.add(s.triggers, render("triggers", "$ROUTE", p.codeFile(module)))
	switch {
	case p.next:
	case p.hasServer():
		s.Edits = append(s.Edits, fmt.Sprintf("In your server, import { processOrder } from %s, and before any body parser add:\n"+
			"  app.post(\"/%s\", processOrder);", p.codeFile(module), sampleRoute))
	default:
		s.add(p.codeFile("server"), p.translate(render("server", "$ROUTE", p.importPath("./"+module))))
	}
}

// sdkUsers returns the source files that send or handle messages without the helper.
func sdkUsers(p *project) (names []string) {
	skipped := regexp.MustCompile(`^(\..+|node_modules|dist|build|out|tercet-data)$`)
	code := regexp.MustCompile(`\.[cm]?[jt]sx?$`)
	imports := regexp.MustCompile(`(\b(send|\w*sendBatch|handleCallback|\w*QueueClient)\b[^{}]*}|\w)\s*(from|= *require\()\s*["']@vercel/queue["']`)
	_ = fs.WalkDir(os.DirFS(p.dir), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil: // the list is advice, so what cannot be read is left out
		case d.IsDir() && skipped.MatchString(d.Name()):
			return fs.SkipDir
		case d.Type().IsRegular() && code.MatchString(name) && name != p.codeFile(helperModule):
			if text, _ := p.read(name); strings.Contains(string(text), "@vercel/queue") && imports.Match(text) {
				names = append(names, name)
			}
		}
		return nil
	})
	return names
}

// write creates the file unless it exists, and sets its Change.
func (f *file) write(p *project) error {
	path := filepath.Join(p.dir, f.Path)
	if err := os.MkdirAll(filepath.Dir(path), 0o777); err != nil {
		return err
	}
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	if errors.Is(err, fs.ErrExist) {
		f.Change = "kept"
		if old, _ := p.read(f.Path); strings.ReplaceAll(string(old), "\r\n", "\n") == f.content {
			f.Change = "unchanged"
		}
		return nil
	} else if err != nil {
		return err
	}
	_, err = out.WriteString(f.content)
	if err := errors.Join(err, out.Close()); err != nil {
		os.Remove(path) // the next run would keep a partial file
		return err
	}
	f.Change = "created"
	return nil
}
