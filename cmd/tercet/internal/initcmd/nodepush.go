package initcmd

import (
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"strconv"
	"strings"

	"tercet.dev/tercet/internal/app/vercel"
)

const (
	vercelFile   = "vercel.json"
	helperModule = "lib/tercet"
	sampleRoute  = "api/queues/process-order"
)

func (p *nodeProject) planPush() (*scaffold, error) {
	s := newScaffold(p.project, p.Name)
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
	s.add(manifestFile, render("manifest", "$SOURCE", strconv.Quote(s.source), "$TRIGGERS", s.triggers, "$RETRYMAX", fmt.Sprint(retryMax)))
	for _, name := range sdkUsers(p) {
		s.Edits = append(s.Edits, fmt.Sprintf("In %s, use the functions of %s instead of @vercel/queue, "+
			"which verifies no signature and knows no preview.", name, p.codeFile(helperModule)))
	}
	if missingOrOld := regexp.MustCompile(`^$|^[~^=]?0\.(\d|10)\b`); missingOrOld.MatchString(p.version("@vercel/queue")) {
		s.Next = append(s.Next, p.packageManager()+" add @vercel/queue@0.11")
	}
	s.addPushSteps(p.devURL(), p.startCommand()...)
	return s, nil
}

// findTriggers sets s.triggers to the file that has the project's triggers, or that will get the sample.
func (s *scaffold) findTriggers(p *nodeProject) ([]vercel.Consumer, error) {
	for _, s.triggers = range []string{vercelFile, triggersFile} {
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
func (s *scaffold) addSample(p *nodeProject) {
	module, callback, export := sampleRoute, "handleNodeCallback", "const processOrder ="
	pages := p.framework == next && p.has(p.root+"pages") && !p.has(p.root+"app")
	if pages {
		module, export = "pages/"+sampleRoute, "default"
	} else if p.framework == next {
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
	case p.framework == next:
	case p.hasServer():
		s.Edits = append(s.Edits, fmt.Sprintf("In your server, import { processOrder } from %s, and before any body parser add:\n"+
			"  app.post(\"/%s\", processOrder);", p.codeFile(module), sampleRoute))
	default:
		s.add(p.codeFile("server"), p.translate(render("server", "$ROUTE", p.importPath("./"+module))))
	}
}

// sdkUsers returns the source files that send or handle messages without the helper.
func sdkUsers(p *nodeProject) (names []string) {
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
