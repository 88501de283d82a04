package rehearsal

import "testing"

func TestTargets(t *testing.T) {
	targets, err := ParseTargets([]string{"http://127.0.0.1:300", "https://Shop.example.com:443/test/"})
	if err != nil {
		t.Fatal(err)
	}
	for endpoint, want := range map[string]bool{
		"http://127.0.0.1:300":                   true,
		"http://127.0.0.1:300/api/q?a=1":         true,
		"https://shop.example.com/test":          true,
		"https://shop.example.com/test/q":        true,
		"http://127.0.0.1:3000/api/q":            false,
		"http://shop.example.com/test/q":         false,
		"https://shop.example.com/api/q":         false,
		"https://shop.example.com/testimonials":  false,
		"https://shop.example.com/test/%2E%2E/q": false,
		"https://shop.example.com.example/test":  false,
	} {
		if targets.Cover(endpoint) != want || Targets(nil).Cover(endpoint) {
			t.Errorf("%s: want %t", endpoint, want)
		}
	}
	for _, text := range []string{"", "localhost:3000", "127.0.0.1:3000", "https://", "http://a/?b", "http://me@a"} {
		if _, err := ParseTargets([]string{text}); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}
