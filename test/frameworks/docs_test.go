package frameworks

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestDocumentedLines checks that each line of code in the Sentinel recipes is in a driver, where the other tests run it.
func TestDocumentedLines(t *testing.T) {
	var page []byte
	for _, name := range []string{"frameworks.md", "README.md"} {
		text, err := os.ReadFile("../../examples/sentinel/" + name)
		if err != nil {
			t.Fatal(err)
		}
		page = append(page, text...)
	}
	for language, pattern := range map[string]string{
		"js": "bullmq/*.js", "go": "asynq/*.go", "python": "python/*.py", "ruby": "sidekiq/*.rb", "php": "php/*.php",
		"perl": "perl/*.pl", "java": "java/drivers/*.java", "properties": "java/resources/*.properties",
	} {
		var source []byte
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			text, _ := os.ReadFile(file)
			source = append(source, text...)
		}
		blocks := strings.Split(string(page), "```"+language+"\n")[1:]
		if len(blocks) == 0 {
			t.Errorf("no code in %s", language)
		}
		for _, block := range blocks {
			code, _, _ := strings.Cut(block, "```")
			for line := range strings.Lines(code) {
				if !strings.Contains(string(source), strings.TrimSpace(line)) {
					t.Errorf("%s lacks %q", pattern, line)
				}
			}
		}
	}
}
