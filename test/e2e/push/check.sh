#!/bin/sh
# Lints and type-checks the output of `tercet init`, in a copy from which the installed packages resolve.
set -eu
mkdir -p .app
copy=$(mktemp -d .app/check-XXXXXX)
trap 'rm -r "$copy"' EXIT
(cd ../../../examples && tar cf - nextjs/app nextjs/lib express/api express/lib express/server.js worker/lib worker/worker.js) | tar xf - -C "$copy"
cp ../../workers/testdata/javascript/*.js "$copy"
eslint "$copy" express/helper.test.js worker/options.test.js eslint.config.js
tsc --noEmit --strict --noUncheckedIndexedAccess --noImplicitOverride --exactOptionalPropertyTypes --allowJs --checkJs --skipLibCheck \
	--target es2022 --lib es2022 --types node --module preserve $(find "$copy" -type f ! -name "contract-*")
