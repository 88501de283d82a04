package initcmd

import (
	"embed"
	"regexp"
	"strings"
)

//go:embed templates
var templates embed.FS

// render fills a template from pairs of a placeholder and its text. Package text/template would keep the linker from
// dropping unused methods.
func render(name string, pairs ...string) string {
	text, err := templates.ReadFile("templates/" + name + ".tmpl")
	if err != nil {
		panic(err)
	}
	return strings.NewReplacer(pairs...).Replace(string(text))
}

// sample renders a template that exists in both languages.
func (p *nodeProject) sample(name string, pairs ...string) string {
	return render(name+p.extension(), pairs...)
}

// translate returns a sample in the project's module system.
func (p *nodeProject) translate(code string) string {
	if p.typeScript || p.bundled || p.Type == "module" {
		return code
	}
	var names []string
	for _, m := range regexp.MustCompile(`(?m)^export (?:async )?\w+ (\w+)`).FindAllStringSubmatch(code, -1) {
		names = append(names, m[1])
	}
	code = regexp.MustCompile(`(?m)^import (.+) from (".+");`).ReplaceAllString(code, "const $1 = require($2);")
	code = regexp.MustCompile(`(?m)^export `).ReplaceAllString(code, "")
	if len(names) > 0 {
		code += "\nmodule.exports = { " + strings.Join(names, ", ") + " };\n"
	}
	return code
}
