//! The command `copy-backup`.

use std::path::Path;

use indicatif::ProgressBar;
use jraft_core::backup::Target;
use jraft_core::internal::TargetExt;

use crate::admin::Admin;
use crate::output::{Failure, Output};
use crate::place::{Place, place};
use crate::progress;

pub(crate) const HELP: &str = "\
Copy a backup to or from a bucket, and verify the copy. Needs no PEERS

The members of a group restore from a directory. Run this on each of them first:

  jraft-admin copy-backup s3://bucket/monday ./monday

The keys are in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Set AWS_REGION too, or AWS_ENDPOINT_URL
for another server than Amazon's.";

#[derive(clap::Args, Debug)]
pub(crate) struct CopyArgs {
    /// The backup: a directory, or s3://BUCKET/PREFIX
    #[arg(value_parser = place())]
    from: Place,
    /// A new directory, or s3://BUCKET/PREFIX
    #[arg(value_parser = place())]
    to: Place,
}

impl Admin {
    pub(crate) async fn copy_backup(
        &self,
        args: &CopyArgs,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let original = args.from.open()?;
        original.check_is_backup().await?;
        let copy = async |dir: &Path| {
            let target = Target::create(&self.runtime, dir).await?;
            let copy = target.staging_dir();
            let download = async {
                let on_progress = progress::of_copy(bar, "copied");
                original.download_backup(&self.runtime, copy, &on_progress).await?;
                self.verify_backup("copied", copy, bar).await
            };
            match download.await {
                Ok(output) => Ok(target.complete().await.map(|()| output)?),
                Err(failure) => {
                    target.clear().await?;
                    Err(failure.map_message(|text| original.name_original(text, copy)))
                }
            }
        };
        self.write_backup(&args.to, bar, copy).await
    }
}
