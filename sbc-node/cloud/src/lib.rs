//! Tells a public cloud which machine holds a floating address, and checks that it obeys.
