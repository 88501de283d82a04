package preview

import (
	"regexp"
	"strings"
	"testing"
)

func TestPrefix(t *testing.T) {
	for name, want := range map[string]string{
		"pr-1": "preview__pr-1__", "Fix/é_1": "preview__Fix_2F_C3_A9_5F1__", "*": "preview___2A__",
		"": "", " ": "", "pr-1\r": "", "\xff": "", strings.Repeat("/", 54): "",
	} {
		if got, err := Prefix(name); got != want || (err != nil) != (want == "") {
			t.Errorf("%q: %q, %v; want %q", name, got, err, want)
		}
	}
	for _, text := range []string{"shop", "preview__", "preview__a", "preview____a", "preview__a_b__c", "preview___61__c", "a__b"} {
		if name, _ := Of(text); name != "" {
			t.Errorf("%q belongs to preview %q", text, name)
		}
	}
}

func FuzzPrefixesAreDisjoint(f *testing.F) {
	names := []string{"pr-1", "pr-12", "pr-1_", "pr-1__x", "a/b", "a-b", "a_2Fb", "A/b", "_", "%2F"}
	for _, a := range names {
		for _, b := range names {
			f.Add(a, b)
		}
	}
	valid := regexp.MustCompile(`^[\w-]+$`)
	f.Fuzz(func(t *testing.T, a, b string) {
		prefix, err := Prefix(a)
		if err != nil {
			return
		}
		if name, got := Of(prefix + b); name != a || got != prefix || !valid.MatchString(prefix) {
			t.Errorf("%q has the prefix %q, which reads back as %q", a, prefix, name)
		}
		if other, _ := Prefix(b); a != b && strings.HasPrefix(other, prefix) {
			t.Errorf("%q starts with %q", other, prefix)
		}
	})
}
