package valkeycopy

import (
	"fmt"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

func (s *server) load(library, function string) {
	s.do("FUNCTION", "LOAD", "REPLACE", fmt.Sprintf("#!lua name=%s\nredis.register_function('%s', function() return '%[1]s' end)", library, function))
}

func TestLibraries(t *testing.T) {
	t.Parallel()
	from, to := startTercet(t), startTercet(t)
	step := func(o Options, want string) {
		t.Helper()
		r := copyKeys(t, from, to, o)
		if got := fmt.Sprint(r.Libraries, r.Equal); got != want {
			t.Fatalf("source, copied, deleted, unequal, extra and equal are %s, want %s", got, want)
		}
	}
	to.load("own", "h")
	step(Options{Delete: true}, "{0 [] [] [] [own]} true")
	from.load("b", "f")
	step(Options{Match: "k*"}, "{0 [] [] [] []} true")
	step(Options{VerifyOnly: true}, "{1 [] [] [b] [own]} false")
	step(Options{}, "{1 [b] [] [] [own]} true")
	from.load("b", "g")
	from.load("a", "f")
	step(Options{}, "{2 [] [] [a b] [own]} false")
	step(Options{Replace: true, Delete: true, OneDatabase: true}, "{2 [a b] [] [] [own]} true")
	step(Options{Delete: true}, "{2 [] [own] [] []} true")
	if got := to.do("FCALL", "f", "0"); got != "a" {
		t.Errorf("f is in library %s", got)
	}
}

func TestLibrariesReachEveryShard(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, cluster, back := startTercet(t), startCluster(t), startTercet(t)
	from.load("a", "f")
	copyKeys(t, from, cluster, Options{})
	copyKeys(t, cluster, back, Options{})
	for _, s := range []*server{cluster.nodes[0], cluster.nodes[1], back} {
		if got := s.do("FCALL", "f", "0"); got != "a" {
			t.Errorf("f returns %s", got)
		}
	}
}
