package engine

import "tercet.dev/tercet/internal/feature"

// levelThree is short for feature.Level3. DESIGN.md lists what each level enables.
const levelThree = feature.Level3
