package valkeycopy

import (
	"strings"
	"testing"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

func TestCommandsFitElastiCacheServerless(t *testing.T) {
	var w writer
	for !w.full() {
		w.add(element{command: command{"ZADD", []string{"1", "m"}}})
	}
	if n := 2 + len(w.batch[0].args); n > 3999 {
		t.Errorf("ZADD has %d arguments", n)
	}
}

func TestLongKeysDistantExpiriesAndGeoIndexesAreCopied(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := startValkey(t), startTercet(t)
	long := strings.Repeat("k", limits.KeyBytesMax-3)
	from.run("SET "+long+"{a} v", "XADD "+long+"abc 1-1 f v", "SET late v PXAT 9223372036854775807",
		"XADD stream 1-1 f v", "PEXPIREAT stream 9000000000000000000", "HSET hash f v", "HPEXPIREAT hash 9000000000000000000 FIELDS 1 f",
		"GEOADD places 13.4 52.5 Berlin -70.7 -33.4 Santiago", "ZADD due 1800000000000 job")
	const all = "copied 7, deleted 0, keys 7, missing 0, different 0, extra 0"
	var warnings []string
	report := copyKeys(t, from, to, Options{Warn: func(text string) { warnings = append(warnings, text) }})
	if len(warnings) != 1 || !strings.Contains(warnings[0], `"places"`) || !strings.Contains(warnings[0], "GEO") {
		t.Errorf("want a warning of the geospatial index: %q", warnings)
	}
	expect(t, report, all)
	expect(t, copyKeys(t, to, startCluster(t), Options{}), all)
}
