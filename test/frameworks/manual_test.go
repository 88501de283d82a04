//go:build integration

package frameworks

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// inManual returns the matches of a pattern in a page of the manual.
func inManual(t *testing.T, page, pattern string) [][]string {
	text, err := os.ReadFile("../../docs/" + page)
	matches := regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1)
	if matches == nil {
		t.Fatalf("%s lacks %s: %v", page, pattern, err)
	}
	return matches
}

// manualUsers returns an ACL file with the users of the manual. The last, sentinel, gets the further rules.
func manualUsers(t *testing.T, rules ...string) string {
	users, file := "", filepath.Join(t.TempDir(), "users.acl")
	for _, m := range inManual(t, "sentinel.md", `(?m)^ACL SETUSER( .*\n)`) {
		users += "user" + m[1]
	}
	users = strings.Join(append([]string{strings.TrimSpace(users)}, rules...), " ") + "\n"
	if err := os.WriteFile(file, []byte(users), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// sentinelEnv makes a driver log in as those users, through these sentinels.
func sentinelEnv(sentinels ...string) []string {
	return []string{"VALKEY_NODES=" + strings.Join(sentinels, ","), "VALKEY_PASSWORD=SECRET", "SENTINEL_PASSWORD=OTHER"}
}

// redissonQueue is the only queue that at-least-once-pops must name. The frameworks' queues are held by default.
const redissonQueue = "queue:jobs"

// holdPops names Redisson's queue on a cluster that has its users.
func holdPops(t *testing.T, c *harness.Cluster) {
	awaitText(t, "OK", func() string {
		return ask("default:SECRET@"+c.Leader().Valkey, "CONFIG", "SET", "at-least-once-pops", redissonQueue)
	})
}
