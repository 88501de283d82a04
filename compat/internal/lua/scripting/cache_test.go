package scripting

import (
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/limits"
)

func TestGeneratedScriptsDoNotEvictLoadedOnes(t *testing.T) {
	var cache scriptCache
	loaded, _, _ := cache.load([]byte("return 0"), true)
	padding := "--" + strings.Repeat("x", limits.ScriptCacheBytesMax/16)
	for i := range 20 {
		if _, _, err := cache.load(fmt.Append(nil, padding, i), false); err != nil {
			t.Fatal(err)
		}
	}
	if cache.get(loaded.SHA, true) != loaded || len(cache.bySHA) != 16 || cache.inline.bytes > limits.ScriptCacheBytesMax {
		t.Errorf("%d scripts with %d bytes are cached", len(cache.bySHA), cache.inline.bytes)
	}
}
