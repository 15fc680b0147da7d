//! The kit as its users see it. One program, so that less is linked, and the tests run side by side.

mod bugs;
mod clients;
mod machines;
