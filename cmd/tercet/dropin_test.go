package main

import (
	"slices"
	"strings"
	"testing"
)

func TestDropInChecksTheNeighboursFiles(t *testing.T) {
	var o dropInOptions
	args := "--neighbour-token-file cle1=/token --neighbour-ca cle1=/ca --neighbour-cert /cert --neighbour-key /key"
	if err := newApp(nil, nil, nil, nil).serverCommand(&o.serverOptions).ParseFlags(strings.Fields(args)); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{"/token", "/ca", "/cert", "/key"} {
		if !slices.Contains(o.files(), file) {
			t.Errorf("%s is not among %q", file, o.files())
		}
	}
}
