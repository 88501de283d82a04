package clientcopy

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// This file joins modules of the JavaScript library into one, with their comments. It is no general bundler: it needs
// each import on one line, and a top-level name that no other module of the same file has. TestJoinedNames checks that.

var (
	linkLine    = regexp.MustCompile(`(?m)^(import|export) (type )?(\{ .* \}|\* as \w+)(?: from "(.+)")?;\n`)
	declaration = regexp.MustCompile(`(?m)^(export )?((?:declare |async )?(?:function|const|let|class|type) (\w+))`)
	boilerplate = regexp.MustCompile(`(?m)^(// Code generated .*|/// <reference .*|export \{\};)\n`)
)

// A joined module. In its lists, the name of a type has the prefix "type ".
type joined struct {
	typed bool
	// imports has the names that come from each specifier, and namespaces the one name for all of it.
	imports    map[string][]string
	namespaces map[string]string
	body       string
	// exports are the names that are exported apart from their declaration.
	exports []string
}

// join returns one file of a copy, from the source or from its build.
func join(file, extension string) *joined {
	j := &joined{typed: extension != ".js", imports: map[string][]string{}, namespaces: map[string]string{}}
	modules := modulesOf(file)
	for _, module := range modules {
		path := "js/dist/esm/" + module + extension
		if extension == ".ts" {
			path = "js/src/" + module + extension
		}
		// An entry point exports only what its own module does.
		public := file == sharedModule || module == file
		code := boilerplate.ReplaceAllString(source(path), "")
		for _, link := range linkLine.FindAllStringSubmatch(code, -1) {
			j.addLink(file, link, public && file != sharedModule)
		}
		code = linkLine.ReplaceAllString(code, "")
		if !public {
			code = declaration.ReplaceAllString(code, "$2")
		}
		if len(modules) > 1 {
			j.body += fmt.Sprintf("\n// ---- %s %s\n", module, strings.Repeat("-", 100-len(module)))
		}
		j.body += "\n" + strings.TrimSpace(code) + "\n"
	}
	return j
}

// modulesOf returns the modules of a file, each after those that it needs when it is loaded.
func modulesOf(file string) (ordered []string) {
	seen := map[string]bool{}
	var visit func(module string)
	visit = func(module string) {
		if seen[module] || fileOf(module) != file {
			return
		}
		seen[module] = true
		for _, link := range linkLine.FindAllStringSubmatch(source("js/dist/esm/"+module+".js"), -1) {
			if imported, own := ownModule(link[4]); own {
				visit(imported)
			}
		}
		ordered = append(ordered, module)
	}
	for _, module := range sourceModules() {
		visit(module)
	}
	return ordered
}

func ownModule(specifier string) (name string, own bool) {
	return strings.CutPrefix(strings.TrimSuffix(specifier, ".js"), "./")
}

// addLink records a match of linkLine.
func (j *joined) addLink(file string, link []string, exports bool) {
	verb, kind, list, from := link[1], link[2], link[3], link[4]
	if name, ok := strings.CutPrefix(list, "* as "); ok {
		j.namespaces[from] = name
		return
	}
	if module, own := ownModule(from); own && fileOf(module) == file {
		from = ""
	} else if own {
		from = "./" + fileOf(module) + ".js"
	}
	for name := range strings.SplitSeq(strings.Trim(list, "{ }"), ", ") {
		if from != "" {
			j.imports[from] = addName(j.imports[from], kind, name)
		}
		if verb == "export" && exports {
			j.exports = addName(j.exports, kind, name)
		}
	}
}

// addName lists a name once, as a value if any use needs that.
func addName(names []string, kind, name string) []string {
	if slices.Contains(names, name) {
		return names
	}
	return append(slices.DeleteFunc(names, func(n string) bool { return n == "type "+name }), kind+name)
}

func (j *joined) esModule() string {
	var b strings.Builder
	if j.typed {
		b.WriteString("/// <reference types=\"node\" />\n")
	}
	for _, from := range slices.Sorted(maps.Keys(j.namespaces)) {
		fmt.Fprintf(&b, "import * as %s from %q;\n", j.namespaces[from], from)
	}
	for _, from := range slices.Sorted(maps.Keys(j.imports)) {
		writeList(&b, "import", j.imports[from], fmt.Sprintf(" from %q", from))
	}
	b.WriteString(j.body + "\n")
	writeList(&b, "export", j.exports, "")
	if j.typed && len(j.exports) == 0 {
		b.WriteString("export {};\n") // without any list, a declaration file exports all its names
	}
	return b.String()
}

// writeList gives the types a statement of their own, which leaves nothing behind when they are stripped.
func writeList(b *strings.Builder, verb string, names []string, end string) {
	var values, types []string
	for _, name := range names {
		if bare, isType := strings.CutPrefix(name, "type "); isType {
			types = append(types, bare)
		} else {
			values = append(values, name)
		}
	}
	if len(values) > 0 {
		fmt.Fprintf(b, "%s %s%s;\n", verb, braces(values), end)
	}
	if len(types) > 0 {
		fmt.Fprintf(b, "%s type %s%s;\n", verb, braces(types), end)
	}
}

func (j *joined) commonJS() string {
	var b strings.Builder
	b.WriteString("\"use strict\";\n")
	for _, from := range slices.Sorted(maps.Keys(j.namespaces)) {
		fmt.Fprintf(&b, "const %s = require(%q);\n", j.namespaces[from], from)
	}
	for _, from := range slices.Sorted(maps.Keys(j.imports)) {
		fmt.Fprintf(&b, "const %s = require(%q);\n", strings.ReplaceAll(braces(j.imports[from]), " as ", ": "), from)
	}
	exports := slices.Clone(j.exports)
	for _, match := range declaration.FindAllStringSubmatch(j.body, -1) {
		if match[1] != "" {
			exports = append(exports, match[3])
		}
	}
	fmt.Fprintf(&b, "%s\nmodule.exports = %s;\n", declaration.ReplaceAllString(j.body, "$2"), braces(exports))
	return b.String()
}

func braces(names []string) string {
	if line := strings.Join(names, ", "); len(line) <= 80 {
		return "{ " + line + " }"
	}
	return "{\n  " + strings.Join(names, ",\n  ") + ",\n}"
}
