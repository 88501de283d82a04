//go:build integration

package frameworks

import (
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"tercet.dev/tercet/test/harness"
)

var javaLibraries = []string{"Lettuce", "Jedis", "Redisson", "Spring-Lettuce", "Spring-Jedis"}

// javaClassPath compiles the Java drivers once.
var javaClassPath = sync.OnceValues(func() (string, error) {
	build := exec.Command("java/build")
	build.Stderr = os.Stderr
	path, err := build.Output()
	return strings.TrimSpace(string(path)), err
})

// java returns the command line of a class of the Java drivers.
func java(tb testing.TB, class string, args ...string) []string {
	path, err := javaClassPath()
	if err != nil {
		tb.Fatalf("java/build: %v\n%s", err, path)
	}
	// The options shorten the start.
	return append([]string{"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", path, "drivers." + class}, args...)
}

func javaDriver(library string) func(testing.TB, int) (producer, worker []string) {
	return func(tb testing.TB, _ int) (producer, worker []string) {
		producer, worker = roles(java(tb, "Driver", library)...)
		if library == "Lettuce" || library == "Jedis" {
			worker = nil
		}
		return producer, worker
	}
}

// lettuceRule is what the manual adds to the user sentinel for Lettuce.
func lettuceRule(t *testing.T) string {
	return inManual(t, "sentinel.md", "Lettuce needs `(.+?)`")[0][1]
}

// transcript runs a Java program, and returns the results that it shows.
func transcript(t *testing.T, env, argv []string) (results []string) {
	t.Helper()
	for line := range strings.Lines(output(t, env, argv...)) {
		if result, ok := strings.CutPrefix(strings.TrimSpace(line), "= "); ok {
			results = append(results, result)
		} else {
			t.Log(strings.TrimSpace(line))
		}
	}
	return results
}

// TestJavaTranscriptsAreValkeys runs each library's features on Valkey, on a follower and through Sentinel, and compares the results.
func TestJavaTranscriptsAreValkeys(t *testing.T) {
	for _, library := range javaLibraries {
		t.Run(library, func(t *testing.T) {
			t.Parallel()
			argv := java(t, "Driver", library, "transcript")
			want := transcript(t, []string{"VALKEY_URL=" + url(startValkey(t), 0)}, argv)
			if len(want) < 15 {
				t.Fatalf("Valkey's transcript is too short: %q", want)
			}
			t.Logf("%d results:\n%s", len(want), strings.Join(want, "\n"))
			compare := func(t *testing.T, env ...string) {
				got := transcript(t, env, argv)
				if len(got) != len(want) {
					t.Fatalf("got %q", got)
				}
				for i := range got {
					if got[i] != want[i] {
						t.Errorf("got %s\nValkey: %s", got[i], want[i])
					}
				}
			}
			t.Run("follower", func(t *testing.T) {
				followers, _ := harness.Start(t, harness.Options{}).Followers()
				compare(t, "VALKEY_URL="+url(followers[0].Valkey, 0))
			})
			t.Run("Sentinel", func(t *testing.T) {
				c := harness.Start(t, harness.Options{Args: []string{"--valkey-acl", manualUsers(t, lettuceRule(t))}})
				holdPops(t, c)
				env := sentinelEnv(c.Nodes[0].Valkey, c.Nodes[1].Valkey, c.Nodes[2].Valkey)
				compare(t, append(env, "VALKEY_URL="+url(harness.FreeAddr(t), 0), "SPRING_DATA_REDIS_TIMEOUT=1m")...)
			})
		})
	}
}
