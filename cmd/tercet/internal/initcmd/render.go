package initcmd

import (
	"embed"
	"regexp"
	"strings"
)

// A template of source code serves TypeScript and JavaScript: what is «quoted so» is for TypeScript
// alone, and JSDoc comments are for JavaScript alone.
//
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

// code returns a template of source code as the project needs it.
func (p *nodeProject) code(name string) string {
	return p.translate(render(name, "$EXT", p.importPath(""), "$DEBOUNCEKEY\n", render("debounce-key")))
}

// translate returns source code in the project's language and module system.
func (p *nodeProject) translate(code string) string {
	replace := func(pattern, with string) { code = regexp.MustCompile(pattern).ReplaceAllString(code, with) }
	if p.typeScript {
		replace(`(?m)^/\*\*\n( \*.*\n)+|^ */\*\* @.*\*/\n|/\*\* @.*?\*/ |[«»]`, "")
		return code
	}
	replace(`«[^»]*»`, "")
	if p.bundled || p.Type == "module" {
		return code
	}
	var names []string
	for _, m := range regexp.MustCompile(`(?m)^export (?:async )?\w+ (\w+)`).FindAllStringSubmatch(code, -1) {
		names = append(names, m[1])
	}
	replace(`(?m)^(import \{ \w+) as `, "$1: ")
	replace(`(?m)^import (.+) from (".+");`, "const $1 = require($2);")
	replace(`(?m)^export `, "")
	if len(names) > 0 {
		code += "\nmodule.exports = { " + strings.Join(names, ", ") + " };\n"
	}
	return code
}
