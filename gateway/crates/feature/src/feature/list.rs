//! A list of features, and what they declare together.

use tidegate_base::config::SettingsSection;
use tidegate_base::problems::FeatureComponent;
use tidegate_base::telemetry::MetricGroup;
use tidegate_engine::output::kinds::OutputKinds;

use super::{Declarations, Feature};
use crate::routes::OwnListeners;
use crate::site_file::{ItemKind, Section, SectionOutline};

/// The features of a gateway, in the order in which they start.
#[derive(Clone, Copy)]
pub struct Features(pub &'static [&'static dyn Feature]);

impl Features {
    /// Each feature.
    pub fn iter(self) -> impl Iterator<Item = &'static dyn Feature> {
        self.0.iter().copied()
    }

    /// Their sections of the configuration.
    pub fn settings(self) -> Vec<SettingsSection> {
        self.declarations().flat_map(|declared| declared.settings).copied().collect()
    }

    /// Their parts of the status.
    pub fn components(self) -> Vec<&'static FeatureComponent> {
        self.declarations().flat_map(|declared| declared.components).copied().collect()
    }

    /// Their metrics.
    pub fn metrics(self) -> Vec<MetricGroup> {
        self.declarations().flat_map(|declared| declared.metrics).collect()
    }

    /// Their kinds of output, and those of the engine.
    pub fn output_kinds(self) -> OutputKinds {
        OutputKinds::new(self.declarations().flat_map(|declared| declared.output_kinds))
    }

    /// Their sections of the site file.
    pub fn sections(self) -> Vec<&'static dyn Section> {
        self.declarations().flat_map(|declared| declared.sections).copied().collect()
    }

    /// The section that has items of this kind, if it is a feature's.
    pub fn section(self, kind: ItemKind) -> Option<&'static dyn Section> {
        self.sections().into_iter().find(|section| section.outline().kind == kind)
    }

    /// The outlines of all sections of the site file, including those that belong to no feature.
    pub fn outlines(self) -> Vec<SectionOutline> {
        SectionOutline::BUILT_IN.into_iter().chain(self.sections().into_iter().map(Section::outline)).collect()
    }

    /// `None` for a stored kind whose feature this gateway lacks.
    pub fn outline(self, kind: ItemKind) -> Option<SectionOutline> {
        let built_in = SectionOutline::BUILT_IN.into_iter().find(|outline| outline.kind == kind);
        built_in.or_else(|| Some(self.section(kind)?.outline()))
    }

    /// The listeners that serve only one feature.
    pub fn own_listeners(self) -> impl Iterator<Item = OwnListeners> {
        self.iter().filter_map(|feature| feature.routes().own_listeners)
    }

    fn declarations(self) -> impl Iterator<Item = Declarations> {
        self.iter().map(Feature::declarations)
    }
}
