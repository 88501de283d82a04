package console

import (
	"os"
	"regexp"
	"slices"
	"testing"
)

func TestScriptsHaveNoImportCycle(t *testing.T) {
	imports, done := regexp.MustCompile(`from "\./(\w+\.js)"`), map[string]bool{}
	var visit func(name string, path []string)
	visit = func(name string, path []string) {
		text, err := os.ReadFile("static/" + name)
		if err != nil || slices.Contains(path, name) {
			t.Fatalf("%v imports %s: %v", path, name, err)
		}
		for _, match := range imports.FindAllStringSubmatch(string(text), -1) {
			if !done[match[1]] {
				visit(match[1], append(path, name))
			}
		}
		done[name] = true
	}
	visit("app.js", nil)
}
